//! File helpers that keep private keys private and never overwrite a file by accident.

use crate::failure::Failure;
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_rw::{DecodingReader, MalformedError};
use std::fs::OpenOptions;
use std::io::{BufReader, Cursor, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// Who may read a file.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    /// Its owner only.
    Private,
    /// Everyone.
    Public,
}

/// Writes a new file. An existing one is replaced only with `force`.
pub(crate) fn write_new(
    path: &Path,
    contents: &str,
    access: Access,
    force: bool,
) -> Result<(), Failure> {
    write_together(&[(path, contents, access)], force)
}

/// Like [`write_new`], but it replaces no file until all new contents are on the disk.
pub(crate) fn write_together(files: &[(&Path, &str, Access)], force: bool) -> Result<(), Failure> {
    let failed = |path, error: std::io::Error| match error.kind() {
        ErrorKind::AlreadyExists if !force => already_there(path),
        _ => Failure::unwritable(path, &error),
    };
    let mut replacements = Vec::new();
    for &(path, contents, access) in files {
        let written = if force {
            let prepared = Replacement::prepare(path, contents.as_bytes(), access);
            prepared.map(|replacement| replacements.push((path, replacement)))
        } else {
            create(path, contents.as_bytes(), access)
        };
        written.map_err(|error| failed(path, error))?;
    }
    for (path, replacement) in replacements {
        replacement.install().map_err(|error| failed(path, error))?;
    }
    let sync =
        |&(path, ..): &(&Path, _, _)| sync_name(path).map_err(|e| Failure::unwritable(path, &e));
    files.iter().try_for_each(sync)
}

/// Replaces a file atomically and durably. A symbolic link is kept, and its target is replaced.
pub(crate) fn replace(path: &Path, contents: &[u8], access: Access) -> std::io::Result<()> {
    Replacement::prepare(path, contents, access)?.install()?;
    sync_name(path)
}

/// Makes the directory entry of a new or renamed file survive a power cut.
pub(crate) fn sync_name(path: &Path) -> std::io::Result<()> {
    let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let Some(directory) = path.parent().filter(|_| path.is_file()) else {
        return Ok(());
    };
    let synced = std::fs::File::open(directory).and_then(|directory| directory.sync_all());
    // Some directories can be written but not opened or synced.
    let impossible = [
        ErrorKind::PermissionDenied,
        ErrorKind::InvalidInput,
        ErrorKind::Unsupported,
    ];
    synced.or_else(|error| {
        impossible
            .contains(&error.kind())
            .then_some(())
            .ok_or(error)
    })
}

/// A file's new contents, synced under a temporary name. Dropping it removes them.
struct Replacement {
    path: PathBuf,
    new: Option<NamedTempFile<()>>,
}

impl Replacement {
    fn prepare(path: &Path, contents: &[u8], access: Access) -> std::io::Result<Self> {
        let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        if path.metadata().is_ok_and(|old| !old.is_file()) {
            // A special file such as `/dev/null` must not be replaced.
            std::fs::write(&path, contents)?;
            return Ok(Self { path, new: None });
        }
        let directory = path.parent().unwrap_or(&path);
        let new = tempfile::Builder::new()
            .prefix(path.file_name().unwrap_or_default())
            .suffix(".new")
            .make_in(directory, |new| create(new, contents, access))
            .map(Some)?;
        Ok(Self { path, new })
    }

    fn install(self) -> std::io::Result<()> {
        match self.new {
            Some(new) => Ok(new.persist(self.path)?),
            None => Ok(()),
        }
    }
}

/// Creates and syncs a new file, and removes it if that fails.
fn create(path: &Path, contents: &[u8], access: Access) -> std::io::Result<()> {
    let mode = match access {
        Access::Private => 0o600,
        Access::Public => 0o644,
    };
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    let written = file.write_all(contents).and_then(|()| file.sync_all());
    written.inspect_err(|_| {
        // A partial file would block the next attempt.
        std::fs::remove_file(path).ok();
    })
}

/// Fails if any of the paths exists. Call this before writing the first of them.
pub(crate) fn refuse_existing(paths: &[&Path]) -> Result<(), Failure> {
    match paths.iter().find(|path| path.exists()) {
        Some(path) => Err(already_there(path)),
        None => Ok(()),
    }
}

/// Creates a directory and its parents, if they are missing.
pub(crate) fn ensure_directory(path: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(path).map_err(|error| Failure::unwritable(path, &error))
}

/// Reads a text file of at most [`TEXT_BYTES_MAX`].
pub(crate) fn read_text(path: &Path) -> Result<String, Failure> {
    String::from_utf8(read(path)?).map_err(|_| not_text(path))
}

/// Like [`read_text`], but it also returns bytes that are not UTF-8.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(decode)
        .and_then(|text| text.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| match MalformedError::wrapped_in(&error) {
            Some(_) => not_text(path),
            None => Failure::unreadable(path, &error),
        })?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        let path = path.display();
        let limit = TEXT_BYTES_MAX >> 20;
        return Err(Failure::usage(format!("{path} is larger than {limit} MiB")));
    }
    Ok(bytes)
}

/// Removes a byte order mark, and converts the UTF-16 that one announces to UTF-8. Invalid UTF-16
/// is a [`MalformedError`]. Any other bytes pass unchecked, as `import --value` needs.
pub(crate) fn decode(
    mut file: impl Read + Send + 'static,
) -> std::io::Result<Box<dyn Read + Send>> {
    let mut start = Vec::new();
    file.by_ref().take(3).read_to_end(&mut start)?;
    let (encoding, mark_bytes) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
    let rest = Cursor::new(start.split_off(mark_bytes)).chain(file);
    if encoding == UTF_8 {
        return Ok(Box::new(rest));
    }
    let decoder = encoding.new_decoder_without_bom_handling();
    Ok(Box::new(DecodingReader::new(BufReader::new(rest), decoder)))
}

fn not_text(path: &Path) -> Failure {
    Failure::usage(format!("{} is not a text file", path.display())).advise("save it as UTF-8")
}

/// The error for a file that would be overwritten.
pub(crate) fn already_there(path: &Path) -> Failure {
    Failure::usage(format!("{} already exists", path.display()))
        .advise("choose another directory or name, or overwrite it with --force")
}

const TEXT_BYTES_MAX: u64 = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, symlink};
    use std::os::unix::net::UnixListener;

    #[test]
    fn failed_overwrite_keeps_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        // The name of the temporary file would be too long.
        let path = directory.path().join("k".repeat(255));
        write_new(&path, "old", Access::Private, false).unwrap();
        assert!(write_new(&path, "new", Access::Private, true).is_err());
        assert_eq!(read_text(&path).unwrap(), "old");
    }

    #[test]
    fn failed_replace_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("session");
        std::fs::create_dir(&path).unwrap();
        assert!(replace(&path, b"new", Access::Public).is_err());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn concurrent_replacements_keep_their_own_contents_and_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let other = Replacement::prepare(&path, b"other", Access::Private).unwrap();
        replace(&path, b"new", Access::Public).unwrap();
        assert_eq!(read_text(&path).unwrap(), "new");
        other.install().unwrap();
        assert_eq!(read_text(&path).unwrap(), "other");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn write_together_changes_nothing_if_one_file_fails() {
        let directory = tempfile::tempdir().unwrap();
        let [key, missing] = ["key", "missing/pem"].map(|name| directory.path().join(name));
        std::fs::write(&key, "old").unwrap();
        let files = [&key, &missing].map(|path| (path.as_path(), "new", Access::Private));
        assert!(write_together(&files, true).is_err());
        assert_eq!(read_text(&key).unwrap(), "old");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_text_file_over_the_limit_is_refused_instead_of_truncated() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(TEXT_BYTES_MAX).unwrap();
        assert!(read_text(file.path()).is_ok());
        file.as_file().set_len(TEXT_BYTES_MAX + 1).unwrap();
        assert!(read_text(file.path()).is_err());
    }

    #[test]
    fn text_is_read_in_every_encoding_with_a_mark_and_invalid_text_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            read_text(file.path()).map_err(|failure| failure.to_string())
        };
        for bytes in [
            &b"a\xf0\x9f\x94\xa9"[..],
            b"\xef\xbb\xbfa\xf0\x9f\x94\xa9",
            b"\xff\xfea\0\x3d\xd8\x29\xdd",
            b"\xfe\xff\0a\xd8\x3d\xdd\x29",
        ] {
            assert_eq!(read(bytes).unwrap(), "a🔩");
            // A pipe can deliver the bytes in any pieces.
            for at in 0..bytes.len() {
                let mut text = String::new();
                let mut pieces = decode(bytes[..at].chain(&bytes[at..])).unwrap();
                pieces.read_to_string(&mut text).unwrap();
                assert_eq!(text, "a🔩");
            }
        }
        for bytes in [
            &b"caf\xe9"[..],
            b"\xef\xbb\xbfcaf\xe9",
            b"\xff\xfea\0b",
            b"\xff\xfe\x3d\xd8",
            b"\xff\xfe\x29\xdda\0",
        ] {
            assert!(read(bytes).unwrap_err().contains("is not a text file"));
        }
    }

    #[test]
    fn replace_follows_symlinks_and_rejects_special_files() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link, socket] =
            ["file", "link", "socket"].map(|name| directory.path().join(name));
        std::fs::write(&file, "old").unwrap();
        symlink("file", &link).unwrap();
        replace(&link, b"new", Access::Public).unwrap();
        assert!(link.is_symlink());
        assert_eq!(read_text(&file).unwrap(), "new");

        let _listener = UnixListener::bind(&socket).unwrap();
        assert!(replace(&socket, b"new", Access::Public).is_err());
        assert!(!socket.metadata().unwrap().is_file());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 3);
    }
}
