//! A file for each key. Keys come from applications: whatever is in them, nothing outside of the
//! folder is touched, and no link is followed on the way.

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

/// The folder that keys are written into.
pub(super) struct FolderSink {
    path: PathBuf,
    root: OwnedFd,
    /// Whether files that are there already are replaced.
    replace: bool,
    /// Whether each file is to be on disk before it counts as written.
    durable: bool,
    /// Whether something was written since the last sync.
    unsynced: bool,
    /// By the path of each folder; `None` where the disk tells upper from lower case.
    spelled: Option<HashMap<PathBuf, Names>>,
}

/// What was in a folder before anything was written there, and the folders made in it since. A disk
/// that takes `a` for `A` finds more than these names, which is of other keys.
type Names = HashSet<OsString>;

/// Why a key has no file.
#[derive(Debug)]
pub(super) enum Trouble {
    /// It cannot have one, which says nothing about other keys.
    LeftOut(String),
    /// Nothing more can be written.
    Failed(io::Error),
}

impl FolderSink {
    /// Opens the folder, and makes it if it is not there.
    pub(super) fn open(path: &Path, replace: bool, durable: bool) -> Result<Self, Failure> {
        files::ensure_folder(path)?;
        let root = rustix::fs::open(path, FOLDER, Mode::empty())
            .map_err(|error| Failure::unwritable(path, &error.into()))?;
        Ok(Self {
            path: path.to_owned(),
            spelled: (!tells_case(&root)).then(HashMap::new),
            root,
            replace,
            durable,
            unsynced: false,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Writes the file of a key.
    pub(super) fn write(&mut self, entry: &ScanEntry) -> Result<(), Trouble> {
        if entry.siblings.len() > 1 {
            let values = entry.siblings.len();
            let why = format!("it has {values} concurrent values, but a file can hold only one");
            return Err(Trouble::LeftOut(why));
        }
        let mut components = components(&entry.key).map_err(Trouble::LeftOut)?;
        let Some(name) = components.pop() else {
            return Err(Trouble::LeftOut(String::from("the key is empty")));
        };
        let mut folder = None;
        let mut path = PathBuf::new();
        for component in components {
            let at = folder.as_ref().map_or(self.root.as_fd(), OwnedFd::as_fd);
            let names = names_in(&mut self.spelled, at, &path)?;
            folder = Some(enter(at, component, names)?);
            path.push(component);
        }
        let at = folder.as_ref().map_or(self.root.as_fd(), OwnedFd::as_fd);
        let names = names_in(&mut self.spelled, at, &path)?;
        let replace = self.replace && names.is_none_or(|names| names.contains(name));
        let mut file = File::from(create(at, name, replace)?);
        self.unsynced = true;
        let value = entry.value.as_deref().unwrap_or_default();
        file.write_all(value).map_err(Trouble::Failed)?;
        // Elsewhere all of them are synced at once.
        if self.durable && !cfg!(target_os = "linux") {
            file.sync_all().map_err(Trouble::Failed)?;
        }
        Ok(())
    }

    /// Waits until everything that was written is on disk.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if self.durable && self.unsynced {
            rustix::fs::syncfs(&self.root)?;
        }
        self.unsynced = false;
        Ok(())
    }
}

/// Whether the disk takes `a` and `A` for two names.
fn tells_case(root: &OwnedFd) -> bool {
    // A folder, so that nobody's file is removed with it.
    mkdirat(root, PROBE, FOLDER_MODE).ok();
    let other = statat(root, PROBE.to_ascii_uppercase(), AtFlags::SYMLINK_NOFOLLOW);
    unlinkat(root, PROBE, AtFlags::REMOVEDIR).ok();
    other.is_err()
}

/// The names in a folder, if they matter. To be asked for before anything is written there.
fn names_in<'a>(
    spelled: &'a mut Option<HashMap<PathBuf, Names>>,
    at: BorrowedFd<'_>,
    folder: &Path,
) -> Result<Option<&'a mut Names>, Trouble> {
    let Some(folders) = spelled else {
        return Ok(None);
    };
    Ok(Some(match folders.entry(folder.to_owned()) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(new) => new.insert(list(at).map_err(trouble)?),
    }))
}

fn list(folder: BorrowedFd<'_>) -> Result<Names, Errno> {
    let name = |entry: DirEntry| OsStr::from_bytes(entry.file_name().to_bytes()).to_owned();
    let entries = Dir::read_from(folder)?;
    entries.map(|entry| entry.map(name)).collect()
}

/// A new file. One that is there is never written into: it may be a link.
fn create(at: BorrowedFd<'_>, name: &OsStr, replace: bool) -> Result<OwnedFd, Trouble> {
    let create = || openat(at, name, NEW_FILE, FILE_MODE);
    match create() {
        Err(Errno::EXIST) if replace => {
            unlinkat(at, name, AtFlags::empty()).map_err(|error| match error {
                Errno::ISDIR | Errno::PERM => Trouble::LeftOut(FOLDER_THERE.to_owned()),
                error => trouble(error),
            })?;
            create().map_err(trouble)
        }
        created => created.map_err(trouble),
    }
}

/// The subfolder of this name, made if it is not there.
fn enter(at: BorrowedFd<'_>, name: &OsStr, names: Option<&mut Names>) -> Result<OwnedFd, Trouble> {
    let open = || openat(at, name, FOLDER | OFlags::NOFOLLOW, Mode::empty());
    let is_of_others = names.as_ref().is_some_and(|names| !names.contains(name));
    let made = match open() {
        Err(Errno::NOENT) => match mkdirat(at, name, FOLDER_MODE) {
            Ok(()) | Err(Errno::EXIST) => {
                if let Some(names) = names {
                    names.insert(name.to_owned());
                }
                open()
            }
            Err(error) => Err(error),
        },
        Ok(_) if is_of_others => Err(Errno::EXIST),
        opened => opened,
    };
    made.map_err(|error| match error {
        Errno::NOTDIR | Errno::LOOP => Trouble::LeftOut(FILE_THERE.to_owned()),
        error => trouble(error),
    })
}

/// Whether an error is about the name at hand, or about everything.
fn trouble(error: Errno) -> Trouble {
    match error {
        Errno::EXIST => Trouble::LeftOut(SAME_THERE.to_owned()),
        Errno::NAMETOOLONG | Errno::INVAL | Errno::ILSEQ => Trouble::LeftOut(format!(
            "the file system does not allow this name: {}",
            io::Error::from(error)
        )),
        error => Trouble::Failed(error.into()),
    }
}

/// The parts of a key between slashes, if it can be the path of a file in a folder.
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

const FOLDER: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);
const NEW_FILE: OFlags = OFlags::WRONLY
    .union(OFlags::CREATE)
    .union(OFlags::EXCL)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);
/// As usual: the user's mask takes away what nobody else may do.
const FOLDER_MODE: Mode = Mode::RWXU.union(Mode::RWXG).union(Mode::RWXO);
const FILE_MODE: Mode = Mode::RUSR
    .union(Mode::WUSR)
    .union(Mode::RGRP)
    .union(Mode::WGRP)
    .union(Mode::ROTH)
    .union(Mode::WOTH);
const PROBE: &str = ".annulet-case";
/// What every usual file system takes.
const COMPONENT_BYTES_MAX: usize = 255;

const FILE_THERE: &str = "a component of its path is not a directory: another key has a file there";
const FOLDER_THERE: &str =
    "a directory with this name exists: the key is a path prefix of other keys";
const SAME_THERE: &str = "this name already exists: the key is a path prefix of other keys, or the \
    file system is case-insensitive";

#[cfg(test)]
mod tests;
