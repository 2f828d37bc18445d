//! The profile that is written beside a client's or an admin's certificate.

use super::UserArgs;
use crate::failure::Failure;
use crate::files;
use annulet::Profile;
use std::path::{Path, PathBuf};

/// A profile that has been checked, so that no certificate is written if its profile is invalid.
pub(super) struct Prepared {
    path: PathBuf,
    /// `None` if the existing file stays as it is.
    profile: Option<Profile>,
}

/// Returns `None` if there are no seeds. A renewal keeps the settings of an existing profile,
/// except for those on the command line.
pub(super) fn prepare(args: &UserArgs, dir: &Path) -> Result<Option<Prepared>, Failure> {
    let name = &args.leaf.name;
    let path = dir.join(format!("{name}.toml"));
    let seeds = seeds(dir, &args.seeds)?;
    let region = args.region.clone();
    if seeds.is_empty() && region.is_none() {
        return Ok(None);
    }
    if !args.leaf.files.force {
        files::refuse_existing(&[&path])?;
    }
    let profile = if !path.exists() {
        if seeds.is_empty() {
            let why = "--region is a setting of the profile, and a profile needs seeds";
            return Err(Failure::usage(why).advise("add --seed HOST:PORT"));
        }
        Some(Profile {
            seeds,
            ca: "ca.pem".into(),
            cert: format!("{name}.pem").into(),
            key: format!("{name}.key").into(),
            zone: None,
            region,
            bucket: None,
            level: None,
            timeout_ms: None,
            view_cache: None,
        })
    } else if args.seeds.is_empty() && region.is_none() {
        None
    } else {
        let mut existing = Profile::parse(&files::read_text(&path)?)?;
        if !args.seeds.is_empty() {
            existing.seeds = seeds;
        }
        existing.region = region.or(existing.region);
        Some(existing)
    };
    Ok(Some(Prepared { path, profile }))
}

impl Prepared {
    pub(super) fn write(self) -> Result<PathBuf, Failure> {
        if let Some(profile) = self.profile {
            profile.save(&self.path)?;
        }
        Ok(self.path)
    }
}

/// The seeds for a profile: those given, or else the lines of the file `seeds` in the CA's
/// directory, which `annulet init` writes.
fn seeds(dir: &Path, given: &[String]) -> Result<Vec<String>, Failure> {
    let path = dir.join("seeds");
    if !given.is_empty() || !path.exists() {
        return Ok(given.to_vec());
    }
    let text = files::read_text(&path)?;
    let lines = text.split_whitespace();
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
