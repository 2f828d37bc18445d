//! The output of an export: a file, a directory or standard output.

use super::Summary;
use super::folder::{FolderSink, WriteError};
use crate::failure::Failure;
use crate::files;
use crate::output;
use crate::progress::Progress;
use crate::transfer::Format;
use crate::transfer::record::{self, FIELDS};
use annulet::ScanEntry;
use rustix::fs::OFlags;
use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The requested output, which can be checked before the export starts.
pub(super) struct Destination {
    pub(super) path: PathBuf,
    pub(super) format: Format,
    /// Whether existing output may be replaced.
    pub(super) force: bool,
    pub(super) drops_ttls: bool,
    /// Whether `--resume` was given.
    pub(super) resumable: bool,
}

/// An open destination.
pub(super) enum Sink {
    Lines(Lines),
    Folder(FolderSink),
}

/// Output as JSON Lines or CSV.
pub(super) struct Lines {
    /// The file that this one replaces once it is complete.
    replaces: Option<PathBuf>,
    /// `None` for standard output.
    file: Option<(File, PathBuf)>,
    is_csv: bool,
    /// Bytes written so far.
    length: u64,
    buffer: Vec<u8>,
}

impl Destination {
    pub(super) fn is_standard_output(&self) -> bool {
        self.path.as_os_str() == "-"
    }

    /// The existing file to replace at the end, so that a failed export leaves it intact. A
    /// resumable export writes in place instead, where the next run looks for it.
    fn replaced(&self, length: Option<u64>) -> Option<PathBuf> {
        let is_whole = self.force && !self.resumable && length.is_none();
        let old = self.path.canonicalize().ok().filter(|_| is_whole)?;
        old.is_file().then_some(old)
    }

    /// Fails if existing files prevent a new export.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let path = self.path.as_path();
        if self.is_standard_output() {
            return Ok(());
        }
        match (path.metadata(), self.format) {
            (Ok(metadata), Format::Csv | Format::Jsonl) if metadata.is_dir() => {
                Err(Failure::usage(format!("{} is a directory", path.display()))
                    .advise("specify a file, or use --format folder"))
            }
            (Ok(metadata), Format::Folder) if !metadata.is_dir() => Err(Failure::usage(format!(
                "{} is not a directory",
                path.display()
            ))
            .advise("specify a directory, or use --format jsonl")),
            // A resumable export writes in place, so it would destroy the old file first.
            (Ok(metadata), Format::Csv | Format::Jsonl)
                if self.force && self.resumable && metadata.len() > 0 =>
            {
                Err(Failure::usage(format!(
                    "there is no state file to resume from, and {} would be emptied first",
                    path.display()
                ))
                .advise(
                    "export to another file, or omit --resume to keep the old file until the new \
                     one is complete",
                ))
            }
            (Ok(_), _) if self.force => Ok(()),
            (Ok(_), Format::Csv | Format::Jsonl) => Err(files::already_there(path)),
            (Ok(_), Format::Folder) => {
                let entries = std::fs::read_dir(path);
                let first = entries
                    .map_err(|error| Failure::unreadable(path, &error))?
                    .next();
                match first {
                    None => Ok(()),
                    Some(_) => Err(Failure::usage(format!(
                        "the directory {} is not empty",
                        path.display()
                    ))
                    .advise("choose another directory, or write into it with --force")),
                }
            }
            (Err(_), _) => Ok(()),
        }
    }
}

impl Sink {
    /// When resuming, `length` is the file's length at the checkpoint, to which it is truncated.
    pub(super) fn open(destination: &Destination, length: Option<u64>) -> Result<Self, Failure> {
        let path = destination.path.as_path();
        if destination.format == Format::Folder {
            let replace = destination.force || length.is_some();
            let mut sink = FolderSink::open(path, replace, destination.resumable)?;
            sink.drops_ttls = destination.drops_ttls;
            return Ok(Self::Folder(sink));
        }
        let temporary = match destination.replaced(length) {
            Some(old) => create_temporary(&old)?.map(|file| (file, old)),
            None => None,
        };
        let (file, replaces) = match (temporary, length) {
            _ if destination.is_standard_output() => (None, None),
            (Some((file, old)), _) => (Some((file, temporary_path(&old))), Some(old)),
            (None, Some(length)) => (Some((reopen(path, length)?, path.to_owned())), None),
            (None, None) => {
                let file = create(path, destination.force)?;
                (Some((file, path.to_owned())), None)
            }
        };
        let mut lines = Lines {
            replaces,
            file,
            is_csv: destination.format == Format::Csv,
            length: length.unwrap_or(0),
            buffer: Vec::new(),
        };
        if lines.is_csv && lines.length == 0 {
            lines.buffer = [FIELDS.join(",").as_bytes(), b"\n"].concat();
            lines.flush()?;
        }
        Ok(Self::Lines(lines))
    }

    /// Writes a page, and counts its entries in `summary`.
    pub(super) fn write(
        &mut self,
        entries: &[ScanEntry],
        summary: &mut Summary,
        progress: &Progress,
    ) -> Result<(), Failure> {
        match self {
            Self::Lines(lines) => {
                lines.write(entries)?;
                entries.iter().for_each(|entry| summary.written(entry));
            }
            Self::Folder(directory) => {
                for entry in entries {
                    match directory.write(entry) {
                        Ok(()) => summary.written(entry),
                        Err(WriteError::Skipped(why)) => {
                            summary.left_out(&entry.key, &why, progress)
                        }
                        Err(WriteError::Failed(error)) => {
                            let path = directory.path().join(output::brief(&entry.key));
                            return Err(Failure::unwritable(&path, &error));
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Syncs the output to disk.
    pub(super) fn sync(&mut self) -> Result<(), Failure> {
        match self {
            Self::Lines(Lines { file: None, .. }) => Ok(()),
            Self::Lines(Lines {
                file: Some((file, path)),
                ..
            }) => match file.sync_all() {
                // A pipe or a terminal cannot be synced, and returns `InvalidInput`.
                Err(error) if error.kind() != ErrorKind::InvalidInput => {
                    Err(Failure::unwritable(path, &error))
                }
                Ok(()) | Err(_) => Ok(()),
            },
            Self::Folder(directory) => directory
                .sync()
                .map_err(|error| Failure::unwritable(directory.path(), &error)),
        }
    }

    /// Moves the temporary file, if there is one, over the old export.
    pub(super) fn replace(&mut self) -> Result<(), Failure> {
        let Self::Lines(Lines {
            file: Some((_, new)),
            replaces,
            ..
        }) = self
        else {
            return Ok(());
        };
        // This keeps `drop` from removing the new file: a failed copy may corrupt the old one.
        let Some(old) = replaces.take() else {
            return Ok(());
        };
        let new = new.as_path();
        std::fs::rename(new, &old)
            // A bind-mounted file cannot be renamed over.
            .or_else(|_| std::fs::copy(new, &old).and_then(|_| std::fs::remove_file(new)))
            .map_err(|error| {
                let to_do = format!("use {}, which contains the complete export", new.display());
                Failure::unwritable(&old, &error).advise(to_do)
            })?;
        crate::files::sync_name(&old).map_err(|error| Failure::unwritable(&old, &error))
    }

    /// The file's current length; 0 for a directory.
    pub(super) fn length(&self) -> u64 {
        match self {
            Self::Lines(lines) => lines.length,
            Self::Folder(_) => 0,
        }
    }
}

impl Drop for Lines {
    /// Removes the temporary file of a failed export.
    fn drop(&mut self) {
        if let (Some((_, new)), Some(_)) = (&self.file, &self.replaces) {
            std::fs::remove_file(new).ok();
        }
    }
}

impl Lines {
    fn write(&mut self, entries: &[ScanEntry]) -> Result<(), Failure> {
        let broken = |error: &dyn std::fmt::Display| {
            Failure::failed(format!("cannot write an entry as text: {error}"))
        };
        let buffer = std::mem::take(&mut self.buffer);
        self.buffer = if self.is_csv {
            let mut writer = csv::Writer::from_writer(buffer);
            for entry in entries {
                record::write_csv(entry, &mut writer).map_err(|error| broken(&error))?;
            }
            writer.into_inner().map_err(|error| broken(&error))?
        } else {
            let mut buffer = buffer;
            for entry in entries {
                record::write_json(entry, &mut buffer).map_err(|error| broken(&error))?;
            }
            buffer
        };
        self.flush()
    }

    fn flush(&mut self) -> Result<(), Failure> {
        match &mut self.file {
            None => output::bytes(&self.buffer)?,
            Some((file, path)) => file
                .write_all(&self.buffer)
                .map_err(|error| Failure::unwritable(path, &error))?,
        }
        self.length += self.buffer.len() as u64;
        self.buffer.clear();
        // Release the memory that a page of large values needed.
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        Ok(())
    }
}

/// The path of the temporary file that will replace `old`.
fn temporary_path(old: &Path) -> PathBuf {
    let mut name = old.as_os_str().to_owned();
    name.push(".annulet-new");
    PathBuf::from(name)
}

/// Creates the temporary file with the permissions of `old`. It is locked until it is closed, so
/// that concurrent exports cannot overwrite each other. Returns `None` if it cannot be created; the
/// caller then writes in place.
fn create_temporary(old: &Path) -> Result<Option<File>, Failure> {
    let new = temporary_path(old);
    loop {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        // The name is predictable, so another user could have planted a symbolic link there.
        options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
        let Ok(file) = options.open(&new) else {
            return Ok(None);
        };
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            let why = format!("another export is about to replace {}", old.display());
            let advice = "wait for that export to finish, or export to another file";
            return Err(Failure::usage(why).advise(advice));
        }
        // The inodes differ if another export has just renamed this file into place. Then retry.
        let inode = |found: io::Result<Metadata>| found.ok().map(|found| found.ino());
        if inode(file.metadata()) == inode(new.metadata()) {
            let emptied = file.set_len(0).and_then(|()| old.metadata());
            let kept = emptied.and_then(|old| file.set_permissions(old.permissions()));
            kept.map_err(|error| Failure::unwritable(&new, &error))?;
            return Ok(Some(file));
        }
    }
}

fn create(path: &Path, force: bool) -> Result<File, Failure> {
    let mut options = OpenOptions::new();
    // The file holds all of a bucket's values, so it is private, like a node's data directory.
    options.write(true).mode(0o600);
    if force {
        options.create(true).truncate(true)
    } else {
        options.create_new(true)
    };
    options.open(path).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => files::already_there(path),
        _ => Failure::unwritable(path, &error),
    })
}

fn reopen(path: &Path, length: u64) -> Result<File, Failure> {
    let unwritable = |error| Failure::unwritable(path, &error);
    let mut file = match OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(changed(path)),
        opened => opened.map_err(unwritable)?,
    };
    if file.metadata().map_err(unwritable)?.len() < length {
        return Err(changed(path));
    }
    file.set_len(length).map_err(unwritable)?;
    file.seek(SeekFrom::End(0)).map_err(unwritable)?;
    Ok(file)
}

fn changed(path: &Path) -> Failure {
    Failure::usage(format!(
        "{} was truncated or removed after the export stopped",
        path.display()
    ))
    .advise("remove it and the state file to start over")
}

const BUFFER_BYTES_KEPT: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    fn replacing(path: &Path) -> Destination {
        std::fs::write(path, "old").unwrap();
        Destination {
            path: path.to_owned(),
            format: Format::Csv,
            force: true,
            resumable: false,
            drops_ttls: false,
        }
    }

    #[test]
    fn temporary_file_is_kept_if_it_cannot_replace_the_destination() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup.csv");
        let mut sink = Sink::open(&replacing(&path), None).unwrap();
        // A directory cannot be replaced by renaming or by copying a file.
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert!(sink.replace().is_err());
        let written = sink.length();
        drop(sink);
        assert_eq!(temporary_path(&path).metadata().unwrap().len(), written);
    }

    #[test]
    fn resumable_export_refuses_to_truncate_an_existing_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup.csv");
        let destination = Destination {
            resumable: true,
            ..replacing(&path)
        };
        let refused = destination.check().unwrap_err().to_string();
        assert!(refused.contains("would be emptied"), "{refused}");
        std::fs::write(&path, "").unwrap();
        assert!(destination.check().is_ok(), "there is nothing to lose");
    }

    #[test]
    fn new_export_is_private_and_a_replaced_one_keeps_its_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup.csv");
        let mode = || path.metadata().unwrap().permissions().mode() & 0o777;
        let destination = replacing(&path);
        std::fs::remove_file(&path).unwrap();
        drop(Sink::open(&destination, None).unwrap());
        assert_eq!(mode(), 0o600);
        std::fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        Sink::open(&destination, None).unwrap().replace().unwrap();
        assert_eq!(mode(), 0o640);
    }

    #[test]
    fn export_does_not_follow_a_symlink_at_its_temporary_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup.csv");
        let other = directory.path().join("other");
        let destination = replacing(&path);
        std::fs::write(&other, "somebody's").unwrap();
        std::os::unix::fs::symlink(&other, temporary_path(&path)).unwrap();
        drop(Sink::open(&destination, None).unwrap());
        assert_eq!(std::fs::read(&other).unwrap(), b"somebody's");
    }

    #[test]
    fn a_file_is_replaced_by_one_export_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup.csv");
        let destination = replacing(&path);
        let mut first = Sink::open(&destination, None).unwrap();
        let Err(refused) = Sink::open(&destination, None) else {
            panic!("two exports opened the same file");
        };
        assert!(refused.to_string().contains("another export"), "{refused}");
        first.replace().unwrap();
        assert_eq!(path.metadata().unwrap().len(), first.length());
        drop(first);
        drop(Sink::open(&destination, None).unwrap());
        let left = std::fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(left, 1, "a temporary file was left behind");
    }
}
