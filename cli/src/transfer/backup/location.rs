//! Names the place of a backup: a directory, or a prefix in S3.

use super::s3::{self, S3, S3Args};
use crate::failure::Failure;
use crate::output;
use object_store::path::Path as Prefix;
use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Parsing a location creates nothing and contacts no server.
#[derive(Clone)]
pub(crate) enum Location {
    Directory(PathBuf),
    S3(Rc<S3>, Prefix),
}

impl Location {
    pub(crate) fn parse(argument: &Path, flags: &S3Args, json: bool) -> Result<Self, Failure> {
        let text = argument.to_string_lossy();
        let url = text.split_once("://");
        match url.filter(|(scheme, _)| !scheme.contains('/')) {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => {
                s3::open(rest, flags, json).map(|(s3, prefix)| Self::S3(Rc::new(s3), prefix))
            }
            // The rest of the URL may hold a password.
            Some((scheme, _)) => Err(Failure::usage(format!(
                "locations that start with {scheme}:// are not supported"
            ))
            .advise("pass a directory or s3://BUCKET/PREFIX; --s3-endpoint names an S3 server")),
            None if text == "-" => Err(Failure::usage("a backup cannot be piped")
                .advise("pass a directory or s3://BUCKET/PREFIX")),
            None if flags.is_used() => Err(Failure::usage(format!(
                "the --s3 flags do not apply to the directory {text}"
            ))
            .advise("pass the location as s3://BUCKET/PREFIX")),
            None => Ok(Self::Directory(argument.to_owned())),
        }
    }

    pub(super) fn child(&self, name: &str) -> Result<Self, Failure> {
        let is_name = !["", ".", ".."].contains(&name) && !name.contains('/');
        let child = match self {
            Self::Directory(path) => Some(Self::Directory(path.join(name))),
            Self::S3(s3, prefix) => (Prefix::parse(format!("{prefix}/{name}")).ok())
                .map(|prefix| Self::S3(Rc::clone(s3), prefix)),
        };
        child.filter(|_| is_name).ok_or_else(|| {
            let name = output::readable(name.as_bytes());
            Failure::usage(format!("`{name}` is not a valid name for a backup"))
        })
    }

    /// Another backup in the same directory or prefix.
    pub(super) fn sibling(&self, name: &str) -> Result<Self, Failure> {
        self.split()?.0.child(name)
    }

    /// The failure for a damaged file of the backup at this location.
    pub(super) fn corrupt(&self, file: &str, why: &str) -> Failure {
        let detail = output::readable(format!("{file}: {why}").as_bytes());
        Failure::failed(format!("the backup in {self} is corrupt: {detail}"))
            .advise("copy the file again from an intact copy, or use another backup")
    }

    /// The parent, and the name within it. Symbolic links are resolved.
    pub(super) fn split(&self) -> Result<(Self, String), Failure> {
        let parts = match self {
            Self::Directory(path) => resolved(path).and_then(|path| {
                let name = path.file_name()?.to_str()?.to_owned();
                Some((Self::Directory(path.parent()?.to_owned()), name))
            }),
            Self::S3(s3, prefix) => prefix.filename().and_then(|name| {
                let parent = Prefix::parse(prefix.as_ref().strip_suffix(name)?).ok()?;
                Some((Self::S3(Rc::clone(s3), parent), name.to_owned()))
            }),
        };
        parts.ok_or_else(|| {
            Failure::usage(format!(
                "{self} has no parent that could hold other backups"
            ))
            .advise("keep a differential backup and its base in one directory or S3 prefix")
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3(s3, prefix) if prefix.as_ref().is_empty() => write!(f, "s3://{}", s3.bucket),
            Self::S3(s3, prefix) => write!(f, "s3://{}/{prefix}", s3.bucket),
        }
    }
}

/// The canonical form of a path whose last parts may not exist yet.
fn resolved(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let canonical = path.canonicalize().ok();
    canonical.or_else(|| Some(resolved(path.parent()?)?.join(path.file_name()?)))
}
