//! A copy of each certificate, as `issued/NAME/SERIAL.pem` in the CA's directory. Revoking needs
//! the certificate, and its own file is overwritten by a renewal or moved away with its bundle.

use crate::failure::Failure;
use crate::files::{self, Access};
use crate::{clock, output, pki};
use std::path::{Path, PathBuf};

/// Keeps a copy of the certificate in a node's bundle, if there is one.
pub(crate) fn keep_bundle(dir: &Path, bundle: &Path) -> Result<(), Failure> {
    let name = bundle.file_name().unwrap_or_default().to_string_lossy();
    keep(dir, &name, &bundle.join("node.pem")).map(drop)
}

/// Keeps a copy of the certificate in `file`, if there is one, and returns the copy's path.
pub(super) fn keep(dir: &Path, name: &str, file: &Path) -> Result<Option<PathBuf>, Failure> {
    if !file.exists() {
        return Ok(None);
    }
    let text = String::from_utf8_lossy_owned(files::read(file)?);
    let Some((serial, _)) = pki::serial_and_expiry(text.as_bytes()) else {
        return Ok(None);
    };
    let copies = dir.join(ISSUED).join(name);
    let copy = copies.join(format!("{serial}.pem"));
    files::ensure_directory(&copies)?;
    // An operator may have appended the key to the file.
    files::write_new(&copy, &text, Access::Private, true)?;
    Ok(Some(copy))
}

/// The copies of a holder's unexpired certificates, in the order of their expiry.
pub(super) fn unexpired(dir: &Path, name: &str) -> Result<Vec<PathBuf>, Failure> {
    let copies = dir.join(ISSUED).join(name);
    let unreadable = |error| Failure::unreadable(&copies, &error);
    let mut found = Vec::new();
    for entry in copies.read_dir().map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if let Some((_, expiry)) = pki::serial_and_expiry(&files::read(&path)?)
            && expiry > clock::since_epoch()
        {
            found.push((expiry, path));
        }
    }
    found.sort();
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

/// Prints the commands that revoke these certificates.
pub(super) fn advise_revoking(name: &str, earlier: &[PathBuf]) -> Result<(), Failure> {
    if !earlier.is_empty() {
        output::line(&format!(
            "Earlier certificates of {name} stay valid until they are revoked. Install the new \
             one, wait 10 seconds, and run:"
        ))?;
    }
    earlier.iter().try_for_each(|path| {
        let quoted = path.to_string_lossy().replace('\'', r"'\''");
        output::line(&format!("  annulet cert revoke '{quoted}'"))
    })
}

const ISSUED: &str = "issued";
