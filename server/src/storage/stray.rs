//! Marks the data directory of a node that started a second cluster beside an existing one. Without
//! the mark, the node would accept writes at every start, until that cluster reaches it again.

use crate::error::DirectoryError;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// The name of the file that holds the reason.
pub(crate) const FILE: &str = "refused";

/// Durably records why the directory must not be served.
pub(crate) fn mark(directory: &Path, why: &str) -> io::Result<()> {
    let mut file = File::create(directory.join(FILE))?;
    writeln!(file, "{why}")?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}

/// The recorded reason, if the directory is marked. A crash may have left it empty.
pub(crate) fn reason(directory: &Path) -> Result<Option<String>, DirectoryError> {
    let path = directory.join(FILE);
    // Opening the directory reports a path that cannot be used.
    if !path.exists() {
        return Ok(None);
    }
    let why = fs::read_to_string(path).map_err(|source| DirectoryError::Io {
        directory: directory.to_owned(),
        source,
    })?;
    Ok(Some(why.trim_end().to_owned()))
}
