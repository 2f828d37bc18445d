//! The profile: a client's configuration file, with seeds and certificates.

use crate::files;
use crate::pem::redacted;
use crate::platform::{PLANTED, may_be_planted};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::level::Level;
use annulet_protocol::limits::BUDGET_MS_MAX;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The environment variable that holds the path of a profile.
///
/// ```
/// assert_eq!(annulet::PROFILE_VARIABLE, "ANNULET_PROFILE");
/// ```
pub const PROFILE_VARIABLE: &str = "ANNULET_PROFILE";
const LOCAL_PROFILE: &str = ".annulet/profile.toml";
/// Keeps a wrong path, such as that of a huge file, from exhausting memory.
const PROFILE_BYTES_MAX: u64 = 1 << 20;

/// A client's configuration: seeds, certificates and defaults. It is stored as a TOML file, whose
/// paths are relative to its directory.
///
/// ```
/// use annulet::{Level, Profile};
///
/// let profile = Profile::parse(
///     r#"
///     seeds = ["host-1:7400", "host-2:7400"]
///     ca = "ca.pem"
///     cert = "shop.pem"
///     key = "shop.key"
///     zone = "rack-1"
///     level = "local_quorum"
///     timeout_ms = 500
///     "#,
/// )?;
/// assert_eq!((profile.seeds.len(), profile.level), (2, Some(Level::LocalQuorum)));
/// # Ok::<(), annulet::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// Some nodes of the cluster, each `host:port`. One reachable seed is enough to discover the
    /// other nodes.
    pub seeds: Vec<String>,
    /// The cluster's CA certificate, a PEM file.
    pub ca: PathBuf,
    /// This client's certificate, a PEM file.
    pub cert: PathBuf,
    /// Its private key, a PEM file.
    pub key: PathBuf,
    /// The client's zone: replicas there are asked first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The client's region: replicas there are asked before those elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The default bucket; `default` if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// The default consistency level of operations; the bucket's if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<Level>,
    /// The default timeout of operations in milliseconds, 1 to 600,000; 2,000 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// The file that caches the view between runs, so that the client can connect even if every
    /// seed is gone. The default is `NAME.view.cache` beside the profile `NAME.toml`, or
    /// `view.cache` beside `profile.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub view_cache: Option<PathBuf>,
}

impl Profile {
    /// Finds and loads a profile. It uses the first of:
    /// 1. the path `explicit`
    /// 2. the path in `$ANNULET_PROFILE`
    /// 3. `.annulet/profile.toml` in the current directory or a parent
    /// 4. `annulet/profile.toml` in the user's configuration directory
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// use annulet::{Client, Profile};
    ///
    /// // To use a path from the command line, pass it instead of `None`.
    /// let client = Client::connect(Profile::find(None)?).await?;
    /// assert!(!client.view().members.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if no profile is found or it cannot be read. Also if the search finds one
    /// that another user has placed in a world-writable directory such as `/tmp`. Without a path,
    /// also if a variable such as `ANNULET_URL` is set, which only [`ConnectOptions`] applies.
    ///
    /// [`ConnectOptions`]: crate::ConnectOptions
    pub fn find(explicit: Option<&Path>) -> Result<Self> {
        if let Some(path) = explicit {
            return Self::load(path);
        }
        if let Some(name) = crate::connect::variable_beside_profile() {
            return Err(invalid(format!(
                "{name} is set, but a profile would ignore it: connect with `ConnectOptions`, or \
                 unset it"
            )));
        }
        if let Some(path) = std::env::var_os(PROFILE_VARIABLE).filter(|path| !path.is_empty()) {
            return Self::load(Path::new(&path));
        }
        let advice = || Self::not_found(&format!("set {PROFILE_VARIABLE}"));
        Ok(Self::search()?.ok_or_else(advice)?.0)
    }

    /// The profile in this directory, a parent, or the user's configuration directory, and its
    /// path.
    pub(crate) fn search() -> Result<Option<(Self, PathBuf)>> {
        let here = std::env::current_dir().unwrap_or_default();
        let local = here
            .ancestors()
            .map(|directory| directory.join(LOCAL_PROFILE));
        let user = directories::ProjectDirs::from("", "", "annulet")
            .map(|directories| directories.config_dir().join("profile.toml"));
        match local.chain(user).find(|path| path.is_file()) {
            Some(path) if may_be_planted(&path) => Err(invalid(format!(
                "the profile {} {PLANTED}: if you trust it, pass its path explicitly or set \
                 {PROFILE_VARIABLE} to it",
                path.display()
            ))),
            Some(path) => Ok(Some((Self::load(&path)?, path))),
            None => Ok(None),
        }
    }

    /// The error of a search that found nothing, with advice on the variables that would help.
    pub(crate) fn not_found(variables: &str) -> Error {
        invalid(format!(
            "no profile found: pass its path, {variables}, or start a local cluster with `annulet \
             dev`, which creates {LOCAL_PROFILE}"
        ))
    }

    /// Loads a profile from a file, and makes its paths absolute.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// use annulet::Profile;
    ///
    /// let path = dir.path().join("profile.toml");
    /// let text = "seeds = ['host-1:7400']\nca = 'ca.pem'\ncert = 'a.pem'\nkey = 'a.key'";
    /// std::fs::write(&path, text)?;
    /// let profile = Profile::load(&path)?;
    /// assert_eq!(profile.ca, dir.path().join("ca.pem"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if it cannot be read or is not a profile.
    pub fn load(path: &Path) -> Result<Self> {
        let text = read(path).map_err(|e| unreadable(path, &e))?;
        let mut profile = Self::parse(&text)
            .map_err(|e| invalid(format!("{}: {}", path.display(), e.message())))?;
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let directory = path.parent().unwrap_or(Path::new("."));
        for file in [&mut profile.ca, &mut profile.cert, &mut profile.key] {
            *file = directory.join(&*file);
        }
        // Neighbouring profiles can name different clusters.
        let default = match path.file_stem() {
            Some(name) if name != "profile" => path.with_extension("view.cache"),
            _ => "view.cache".into(),
        };
        let cache = profile.view_cache.unwrap_or(default);
        profile.view_cache = Some(directory.join(cache));
        Ok(profile)
    }

    /// Parses the text of a profile, leaving its paths as written.
    ///
    /// ```
    /// use annulet::{ErrorKind, Profile};
    ///
    /// let text = "seeds = ['host-1:7400']\nca = 'ca.pem'\ncert = 'a.pem'\nkey = 'a.key'";
    /// assert_eq!(Profile::parse(text)?.seeds, ["host-1:7400"]);
    /// let misspelt = Profile::parse(&format!("{text}\ntimeuot_ms = 500"));
    /// assert_eq!(misspelt.map_err(|error| error.kind()), Err(ErrorKind::InvalidInput));
    /// # Ok::<(), annulet::Error>(())
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the text is not a valid profile.
    pub fn parse(text: &str) -> Result<Self> {
        let profile: Self = toml::from_str(text).map_err(|e| {
            // The parser quotes the line, which may be part of a key.
            let why = e.to_string();
            let lines: Vec<_> = why.lines().map(redacted).collect();
            invalid(format!("invalid profile: {}", lines.join("\n")))
        })?;
        profile.validate()?;
        Ok(profile)
    }

    /// Writes the profile to a file. An existing file stays until the new one is on disk.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// use annulet::Profile;
    ///
    /// let text = "seeds = ['host-1:7400']\nca = 'ca.pem'\ncert = 'a.pem'\nkey = 'a.key'";
    /// let mut profile = Profile::parse(text)?;
    /// profile.timeout_ms = Some(500);
    /// let path = dir.path().join("profile.toml");
    /// profile.save(&path)?;
    /// assert_eq!(Profile::load(&path)?.timeout_ms, Some(500));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the file cannot be written.
    pub fn save(&self, path: &Path) -> Result<()> {
        let text = toml::to_string(self).map_err(|e| {
            Error::new(
                ErrorKind::Internal,
                format!("cannot encode the profile: {e}"),
            )
        })?;
        files::replace(path, text.as_bytes(), true)
            .map_err(|e| invalid(format!("cannot write the profile {}: {e}", path.display())))
    }

    fn validate(&self) -> Result<()> {
        if self.seeds.is_empty() {
            return Err(invalid(
                "the profile has no seeds: add the address of at least one node".into(),
            ));
        }
        let most = u64::from(BUDGET_MS_MAX);
        match self.timeout_ms.filter(|ms| !(1..=most).contains(ms)) {
            None => Ok(()),
            Some(ms) => Err(invalid(format!(
                "the profile's timeout_ms is {ms}: it must be 1 to {most}"
            ))),
        }
    }
}

/// Reads a file, unless it is too large to be a profile.
fn read(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?.take(PROFILE_BYTES_MAX);
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    match file.limit() {
        0 => Err(io::Error::other("the file is too large to be a profile")),
        _ => Ok(text),
    }
}

fn unreadable(path: &Path, why: &io::Error) -> Error {
    invalid(format!(
        "cannot read the profile {}: {why}: check the path, or start a local cluster with `annulet \
         dev`, which creates {LOCAL_PROFILE}",
        redacted(&path.to_string_lossy())
    ))
}

fn invalid(why: String) -> Error {
    Error::new(ErrorKind::InvalidInput, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_round_trips_and_resolves_paths_against_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("profile.toml");
        let profile = Profile {
            seeds: vec!["localhost:7400".into()],
            ca: "ca.pem".into(),
            cert: "/etc/client.pem".into(),
            key: "client.key".into(),
            zone: Some("a".into()),
            region: None,
            bucket: None,
            level: Some(Level::One),
            timeout_ms: Some(500),
            view_cache: None,
        };
        profile.save(&path).unwrap();
        let read = Profile::find(Some(&path)).unwrap();
        assert_eq!(read.ca, directory.path().join("ca.pem"));
        assert_eq!(read.cert, Path::new("/etc/client.pem"));
        assert_eq!(read.view_cache, Some(directory.path().join("view.cache")));
        assert_eq!((read.level, read.timeout_ms), (Some(Level::One), Some(500)));
    }

    #[test]
    fn a_profile_with_a_misspelt_field_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("profile.toml");
        std::fs::write(
            &path,
            "seeds=['a:1']\nca='a'\ncert='b'\nkey='c'\ntimeuot_ms=5\n",
        )
        .unwrap();
        let error = Profile::load(&path).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.message().contains("timeuot_ms"), "{error}");
    }

    #[test]
    fn oversized_profile_is_rejected_without_reading_all_of_it() {
        // `/dev/zero` is endless, so an unbounded read would never return.
        let error = Profile::load(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.message().contains("too large to be"), "{error}");
    }

    #[test]
    fn out_of_range_timeout_is_rejected() {
        let parse = |ms: u64| {
            let text = format!("seeds=['a:1']\nca='a'\ncert='b'\nkey='c'\ntimeout_ms={ms}\n");
            Profile::parse(&text)
        };
        for ms in [0, 600_001] {
            let error = parse(ms).unwrap_err();
            assert!(error.message().contains("1 to 600000"), "{error}");
        }
        assert_eq!(parse(600_000).unwrap().timeout_ms, Some(600_000));
    }
}
