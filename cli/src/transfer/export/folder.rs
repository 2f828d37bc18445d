//! Exports each key as a file. Keys are untrusted: nothing outside the directory is touched, and no
//! symbolic link is followed.

use crate::failure::Failure;
use crate::files;
use annulet::ScanEntry;
use rustix::fs::{AtFlags, Dir, DirEntry, Mode, OFlags, mkdirat, openat, statat, unlinkat};
use rustix::io::Errno;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The directory that an export writes to.
pub(super) struct FolderSink {
    path: PathBuf,
    root: OwnedFd,
    /// Whether existing files are replaced.
    replace: bool,
    /// Whether written files must be durable once [`Self::sync`] returns.
    durable: bool,
    unsynced: bool,
    /// Whether a key that expires is written, although its file never does.
    pub(super) drops_ttls: bool,
    /// The exact names in each directory, by its path. `None` on a case-sensitive file system.
    exact_names: Option<HashMap<PathBuf, Names>>,
}

/// A directory's entries before the export, and the subdirectories created since. On a
/// case-insensitive file system, any other name that exists belongs to another key.
type Names = HashSet<OsString>;

/// Why a key's file was not written.
#[derive(Debug)]
pub(super) enum WriteError {
    /// This key is skipped, and the export continues.
    Skipped(String),
    /// The export cannot continue.
    Failed(io::Error),
}

impl FolderSink {
    /// Opens the directory, creating it if needed.
    pub(super) fn open(path: &Path, replace: bool, durable: bool) -> Result<Self, Failure> {
        files::ensure_directory(path)?;
        let root = rustix::fs::open(path, DIRECTORY, Mode::empty())
            .map_err(|error| Failure::unwritable(path, &error.into()))?;
        Ok(Self {
            path: path.to_owned(),
            exact_names: (!is_case_sensitive(&root)).then(HashMap::new),
            root,
            replace,
            durable,
            unsynced: false,
            drops_ttls: false,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn write(&mut self, entry: &ScanEntry) -> Result<(), WriteError> {
        if entry.siblings.len() > 1 {
            let values = entry.siblings.len();
            let why = format!("it has {values} concurrent values, but a file can hold only one");
            return Err(WriteError::Skipped(why));
        }
        if entry.expires_at_ms.is_some() && !self.drops_ttls {
            let why = "it expires, but a file has no TTL; --drop-ttls writes it without one";
            return Err(WriteError::Skipped(why.to_owned()));
        }
        let mut components = components(&entry.key).map_err(WriteError::Skipped)?;
        let Some(name) = components.pop() else {
            return Err(WriteError::Skipped(String::from("the key is empty")));
        };
        let mut directory = None;
        let mut path = PathBuf::new();
        for component in components {
            let at = directory.as_ref().map_or(self.root.as_fd(), OwnedFd::as_fd);
            let names = names_in(&mut self.exact_names, at, &path)?;
            directory = Some(enter(at, component, names)?);
            path.push(component);
        }
        let at = directory.as_ref().map_or(self.root.as_fd(), OwnedFd::as_fd);
        let names = names_in(&mut self.exact_names, at, &path)?;
        let replace = self.replace && names.is_none_or(|names| names.contains(name));
        let mut file = File::from(create(at, name, replace)?);
        self.unsynced = true;
        let value = entry.value.as_deref().unwrap_or_default();
        file.write_all(value).map_err(WriteError::Failed)?;
        // On Linux, `sync` covers all files with one `syncfs`.
        if self.durable && !cfg!(target_os = "linux") {
            file.sync_all().map_err(WriteError::Failed)?;
        }
        Ok(())
    }

    /// Makes the written files durable, if `durable` is set.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self.durable && self.unsynced {
            rustix::fs::syncfs(&self.root)?;
        }
        self.unsynced = false;
        Ok(())
    }
}

/// Whether the file system is case-sensitive.
fn is_case_sensitive(root: &OwnedFd) -> bool {
    // The probe is a directory, so that removing it cannot delete a user's file.
    mkdirat(root, PROBE, DIRECTORY_MODE).ok();
    let other = statat(root, PROBE.to_ascii_uppercase(), AtFlags::SYMLINK_NOFOLLOW);
    unlinkat(root, PROBE, AtFlags::REMOVEDIR).ok();
    other.is_err()
}

/// The names in a directory, if the file system is case-insensitive. Call this before the first
/// write to that directory.
fn names_in<'a>(
    exact_names: &'a mut Option<HashMap<PathBuf, Names>>,
    at: BorrowedFd<'_>,
    directory: &Path,
) -> Result<Option<&'a mut Names>, WriteError> {
    let Some(directories) = exact_names else {
        return Ok(None);
    };
    Ok(Some(match directories.entry(directory.to_owned()) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(new) => new.insert(list(at).map_err(classify)?),
    }))
}

fn list(directory: BorrowedFd<'_>) -> Result<Names, Errno> {
    let name = |entry: DirEntry| OsStr::from_bytes(entry.file_name().to_bytes()).to_owned();
    let entries = Dir::read_from(directory)?;
    entries.map(|entry| entry.map(name)).collect()
}

/// Creates a file. An existing one is never opened, because it may be a link.
fn create(at: BorrowedFd<'_>, name: &OsStr, replace: bool) -> Result<OwnedFd, WriteError> {
    let create = || openat(at, name, NEW_FILE, FILE_MODE);
    match create() {
        Err(Errno::EXIST) if replace => {
            unlinkat(at, name, AtFlags::empty()).map_err(|error| match error {
                Errno::ISDIR | Errno::PERM => WriteError::Skipped(IS_DIRECTORY.to_owned()),
                error => classify(error),
            })?;
            create().map_err(classify)
        }
        created => created.map_err(classify),
    }
}

/// Opens a subdirectory, creating it if needed.
fn enter(
    at: BorrowedFd<'_>,
    name: &OsStr,
    names: Option<&mut Names>,
) -> Result<OwnedFd, WriteError> {
    let open = || openat(at, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
    let differs_in_case = names.as_ref().is_some_and(|names| !names.contains(name));
    let made = match open() {
        Err(Errno::NOENT) => match mkdirat(at, name, DIRECTORY_MODE) {
            Ok(()) | Err(Errno::EXIST) => {
                if let Some(names) = names {
                    names.insert(name.to_owned());
                }
                open()
            }
            Err(error) => Err(error),
        },
        Ok(_) if differs_in_case => Err(Errno::EXIST),
        opened => opened,
    };
    made.map_err(|error| match error {
        Errno::NOTDIR | Errno::LOOP => WriteError::Skipped(PARENT_IS_FILE.to_owned()),
        error => classify(error),
    })
}

/// Decides whether an error affects only this key or the whole export.
fn classify(error: Errno) -> WriteError {
    match error {
        Errno::EXIST => WriteError::Skipped(NAME_TAKEN.to_owned()),
        Errno::NAMETOOLONG | Errno::INVAL | Errno::ILSEQ => WriteError::Skipped(format!(
            "the file system does not allow this name: {}",
            io::Error::from(error)
        )),
        error => WriteError::Failed(error.into()),
    }
}

/// Splits a key at its slashes, or explains why it cannot be a relative path.
fn components(key: &[u8]) -> Result<Vec<&OsStr>, String> {
    if key.contains(&0) {
        return Err(String::from("a path cannot contain a zero byte"));
    }
    let components = key.split(|byte| *byte == b'/');
    components
        .map(|component| match component {
            b"" => Err(String::from(
                "a path cannot begin or end with a slash, or have two in a row",
            )),
            b"." | b".." => Err(String::from("a path cannot have `.` or `..` components")),
            long if long.len() > COMPONENT_BYTES_MAX => Err(format!(
                "a path component cannot be longer than {COMPONENT_BYTES_MAX} bytes"
            )),
            component => Ok(OsStr::from_bytes(component)),
        })
        .collect()
}

const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);
const NEW_FILE: OFlags = OFlags::WRONLY
    .union(OFlags::CREATE)
    .union(OFlags::EXCL)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);
/// The process's umask narrows these modes.
const DIRECTORY_MODE: Mode = Mode::RWXU.union(Mode::RWXG).union(Mode::RWXO);
const FILE_MODE: Mode = Mode::RUSR
    .union(Mode::WUSR)
    .union(Mode::RGRP)
    .union(Mode::WGRP)
    .union(Mode::ROTH)
    .union(Mode::WOTH);
const PROBE: &str = ".annulet-case";
/// The name length that all common file systems accept.
const COMPONENT_BYTES_MAX: usize = 255;

const PARENT_IS_FILE: &str =
    "a component of its path is not a directory: another key has a file there";
const IS_DIRECTORY: &str =
    "a directory with this name exists: the key is a path prefix of other keys";
const NAME_TAKEN: &str = "this name already exists: the key is a path prefix of other keys, or the \
    file system is case-insensitive";

#[cfg(test)]
mod tests;
