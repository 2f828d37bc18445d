//! The inputs stored in `tests/system/corpus`, with one directory per decoder.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// One corpus file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name of the file.
    pub name: String,
    /// The contents of the file.
    pub bytes: Vec<u8>,
}

/// The root directory of the corpus.
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

/// Returns a decoder's entries sorted by name, or none if it has no directory.
///
/// # Errors
/// If a file cannot be read.
pub fn of(decoder: &str) -> io::Result<Vec<Entry>> {
    let directory = directory().join(decoder);
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let mut entries = Vec::new();
    for file in fs::read_dir(directory)? {
        let file = file?;
        entries.push(Entry {
            name: file.file_name().to_string_lossy().into_owned(),
            bytes: fs::read(file.path())?,
        });
    }
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(entries)
}

/// Returns the sorted names of all decoder directories.
///
/// # Errors
/// If the root directory cannot be read.
pub fn directories() -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for file in fs::read_dir(directory())? {
        names.push(file?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// Adds an entry to a decoder's corpus.
///
/// # Errors
/// If the file cannot be written.
pub fn keep(decoder: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
    let directory = directory().join(decoder);
    fs::create_dir_all(&directory)?;
    fs::write(directory.join(name), bytes)
}
