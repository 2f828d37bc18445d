//! Reads the files below a directory as rows: the path is the key, and the contents are the value.
//! Files are sorted by path components, so that an import can resume after the last path.

use super::{Broken, Lifetime, Position, Row, prefixed};
use annulet_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use bytes::Bytes;
use rustix::fs::OFlags;
use std::cmp::Ordering;
use std::ffi::{OsStr, OsString};
use std::fs::{Metadata, OpenOptions};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{self, AtomicU64};

pub(in crate::transfer::import) struct FolderRows {
    root: PathBuf,
    prefix: String,
    /// The stack of directories being traversed, outermost first.
    open: Vec<Listing>,
    /// Earlier runs have imported all paths up to and including this one.
    done: Option<Bytes>,
    pub(super) bytes_read: Arc<AtomicU64>,
}

/// The unvisited entries of a directory.
struct Listing {
    /// Relative to the root, with a trailing slash. The root's path is empty.
    path: Vec<u8>,
    names: std::vec::IntoIter<OsString>,
}

impl FolderRows {
    pub(super) fn new(root: &Path, prefix: &str) -> Result<Self, String> {
        let names = list(root)?;
        Ok(Self {
            root: root.to_owned(),
            prefix: prefix.to_owned(),
            open: vec![Listing {
                path: Vec::new(),
                names,
            }],
            done: None,
            bytes_read: Arc::default(),
        })
    }

    pub(super) fn skip_to(&mut self, done: Option<Bytes>) {
        self.done = done;
    }

    pub(super) fn next(&mut self) -> Option<Result<Row, Broken>> {
        loop {
            let directory = self.open.last_mut()?;
            let Some(name) = directory.names.next() else {
                self.open.pop();
                continue;
            };
            let path = [&directory.path, name.as_bytes()].concat();
            if let Some(row) = self.visit(path.into()) {
                return Some(row);
            }
        }
    }

    /// The row for a path; `None` for a directory or a file that is already imported.
    fn visit(&mut self, path: Bytes) -> Option<Result<Row, Broken>> {
        let position = Position::File(path.clone());
        let broken = |why: String| Some(Err(Broken::at(position.clone(), why)));
        let on_disk = self.root.join(OsStr::from_bytes(&path));
        let metadata = match on_disk.symlink_metadata() {
            Ok(metadata) => metadata,
            Err(error) => return broken(format!("cannot read its metadata: {error}")),
        };
        if self.is_done(&path, metadata.is_dir()) {
            return None;
        }
        if self.prefix.len() + path.len() > KEY_BYTES_MAX {
            return broken(format!(
                "its key would be longer than {KEY_BYTES_MAX} bytes"
            ));
        }
        if metadata.is_dir() {
            let mut directory = path.to_vec();
            directory.push(b'/');
            match list(&on_disk) {
                Ok(names) => self.open.push(Listing {
                    path: directory,
                    names,
                }),
                Err(why) => return broken(why),
            }
            return None;
        }
        match self.read(&on_disk, &metadata) {
            Ok(value) => Some(Ok(Row {
                position,
                key: prefixed(&self.prefix, &path),
                value,
                lifetime: Lifetime::Unspecified,
            })),
            Err(why) => broken(why),
        }
    }

    /// Whether an earlier run has finished this path. A directory is unfinished if it is or
    /// contains the checkpoint's path.
    fn is_done(&self, path: &[u8], is_directory: bool) -> bool {
        let Some(done) = &self.done else {
            return false;
        };
        match by_parts(path, done) {
            Ordering::Greater => false,
            Ordering::Equal => !is_directory,
            Ordering::Less => {
                let is_ancestor = done.strip_prefix(path).is_some_and(|r| r.starts_with(b"/"));
                !(is_directory && is_ancestor)
            }
        }
    }

    fn read(&self, path: &Path, metadata: &Metadata) -> Result<Bytes, String> {
        if metadata.file_type().is_symlink() {
            return Err(String::from("it is a symbolic link, which is not followed"));
        }
        if !metadata.is_file() {
            return Err(String::from("it is neither a regular file nor a directory"));
        }
        let too_long = || {
            Err(format!(
                "it is longer than {VALUE_BYTES_MAX} bytes, the maximum value size"
            ))
        };
        if metadata.len() > VALUE_BYTES_MAX as u64 {
            return too_long();
        }
        let unreadable = |error: io::Error| format!("cannot be read: {error}");
        // The path may have become a link or a FIFO since the check: neither follow it nor block.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits();
        let flags = i32::try_from(flags).unwrap_or_default();
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(flags)
            .open(path)
            .map_err(unreadable)?;
        if !file.metadata().map_err(unreadable)?.is_file() {
            return Err(String::from("it is no longer a regular file"));
        }
        let mut value = Vec::new();
        file.take(VALUE_BYTES_MAX as u64 + 1)
            .read_to_end(&mut value)
            .map_err(unreadable)?;
        if value.len() > VALUE_BYTES_MAX {
            return too_long();
        }
        self.bytes_read
            .fetch_add(value.len() as u64, atomic::Ordering::Relaxed);
        Ok(value.into())
    }
}

/// Compares paths by component, so `a/z` sorts before `a-b`.
pub(super) fn by_parts(one: &[u8], other: &[u8]) -> Ordering {
    let is_slash = |byte: &u8| *byte == b'/';
    one.split(is_slash).cmp(other.split(is_slash))
}

/// The sorted names in a directory.
fn list(directory: &Path) -> Result<std::vec::IntoIter<OsString>, String> {
    let unreadable = |error: io::Error| format!("cannot be listed: {error}");
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(unreadable)? {
        if names.len() == NAMES_MAX {
            return Err(format!("the directory has more than {NAMES_MAX} entries"));
        }
        names.push(entry.map_err(unreadable)?.file_name().into_vec());
    }
    names.sort_unstable();
    let names: Vec<OsString> = names.into_iter().map(OsString::from_vec).collect();
    Ok(names.into_iter())
}

/// The most entries of one directory, whose names are all held in memory.
const NAMES_MAX: usize = 10_000_000;

#[cfg(test)]
mod tests;
