//! The profile that is written beside a client's or an admin's certificate.

use crate::failure::Failure;
use crate::files;
use annulet::Profile;
use std::path::{Path, PathBuf};

/// The seeds for a profile: those given, or else the lines of the file `seeds` in the CA's
/// directory, which `annulet init` writes.
pub(super) fn seeds(dir: &Path, given: &[String]) -> Result<Vec<String>, Failure> {
    let path = dir.join("seeds");
    if !given.is_empty() || !path.exists() {
        return Ok(given.to_vec());
    }
    let text = files::read_text(&path)?;
    let lines = text.trim_start_matches('\u{feff}').split_whitespace();
    let invalid = |why| Failure::usage(format!("{}: {why}", path.display()));
    lines.map(|line| seed(line).map_err(invalid)).collect()
}

/// Checks the form `host:port`.
pub(super) fn seed(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.into()),
        _ => Err(format!("`{text}` is not a `host:port` address")),
    }
}

pub(super) fn path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.toml"))
}

/// Writes the profile. A renewal keeps the settings of an existing one, and replaces its seeds only
/// if `replace_seeds` is set.
pub(super) fn write(
    (dir, name): (&Path, &str),
    seeds: Vec<String>,
    replace_seeds: bool,
) -> Result<PathBuf, Failure> {
    let path = path(dir, name);
    let profile = if !path.exists() {
        Profile {
            seeds,
            ca: "ca.pem".into(),
            cert: format!("{name}.pem").into(),
            key: format!("{name}.key").into(),
            zone: None,
            region: None,
            bucket: None,
            level: None,
            timeout_ms: None,
            view_cache: None,
        }
    } else if replace_seeds {
        let existing = Profile::parse(&files::read_text(&path)?)?;
        Profile { seeds, ..existing }
    } else {
        return Ok(path);
    };
    profile.save(&path)?;
    Ok(path)
}
