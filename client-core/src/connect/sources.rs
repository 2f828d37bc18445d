//! Combines the sources of settings, in the order that [`ConnectOptions`] documents.

use super::{ConnectOptions, invalid, url};
use crate::pem::Pem;
use crate::profile::{PROFILE_VARIABLE, Profile};
use annulet_coordinator::{Error, Result};
use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The sources of settings other than the arguments.
pub(super) trait Environment {
    /// The value of a variable, unless it is unset or empty.
    fn variable(&self, name: &str) -> Option<OsString>;

    /// The profile in one of the usual directories, and its path.
    fn search(&self) -> Result<Option<(Profile, PathBuf)>>;
}

/// The environment of this process, with the names and values that override its variables.
pub(super) struct Process<'a>(pub(super) &'a [(String, String)]);

impl Environment for Process<'_> {
    fn variable(&self, name: &str) -> Option<OsString> {
        let own = self.0.iter().find(|(own, _)| own == name);
        let value = own.map_or_else(|| std::env::var_os(name), |(_, value)| Some(value.into()));
        value.filter(|value| !value.is_empty())
    }

    fn search(&self) -> Result<Option<(Profile, PathBuf)>> {
        Profile::search()
    }
}

/// The first variable that is set, of those that a profile cannot apply.
pub(crate) fn variable_beside_profile() -> Option<&'static str> {
    let is_set = |name: &&str| Process(&[]).variable(name).is_some();
    [URL, SEEDS, CA, CERT, KEY].into_iter().find(is_set)
}

/// See [`ConnectOptions::resolve`].
pub(super) fn resolve(
    mut options: ConnectOptions,
    environment: &impl Environment,
) -> Result<ConnectOptions> {
    let is_url = |path: &mut PathBuf| url::is_url(&path.to_string_lossy());
    let as_profile = options.profile.take_if(is_url);
    let as_profile = as_profile.map(|url| url.to_string_lossy().into_owned());
    options.seeds.as_deref().map_or(Ok(()), url::check_seeds)?;
    options
        .address_map
        .as_deref()
        .map_or(Ok(()), url::check_map)?;
    let named = options.profile.take();
    for text in [options.url.take(), as_profile].into_iter().flatten() {
        options = options.or(url::parse(&text)?);
    }
    if options.address_map.is_none() {
        options.address_map = parsed(environment, ADDRESS_MAP, url::parse_map)?;
    }
    let of_url = parsed(environment, URL, url::parse)?.unwrap_or_default();
    if let Some(path) = named {
        let profile = Profile::load(&path)?;
        if let (None, Some(one), Some(other)) = (&options.bucket, &profile.bucket, &of_url.bucket)
            && one != other
        {
            return Err(invalid(format!(
                "{URL} names bucket `{other}`, but the profile {} names `{one}`: unset {URL}, or \
                 remove `bucket` from the profile",
                path.display()
            )));
        }
        options = options.or_profile(profile, &path);
    }
    options = options.or_environment(environment, of_url)?;
    if options.is_complete() {
        return Ok(options);
    }
    match environment.search()? {
        Some((profile, path)) => Ok(options.or_profile(profile, &path)),
        None if options.seeds.is_none() => Err(Profile::not_found(&format!(
            "set {PROFILE_VARIABLE} to it, set {URL} to an annulet:// URL"
        ))),
        None => Err(options.incomplete()),
    }
}

impl ConnectOptions {
    /// The error for options that lack seeds or credentials.
    pub(super) fn incomplete(&self) -> Error {
        let missing: Vec<_> = self.missing().collect();
        let variable = |name: &&str| format!("ANNULET_{}", name.to_uppercase());
        let variables: Vec<_> = missing.iter().map(variable).collect();
        invalid(format!(
            "missing connection settings `{}`: pass them as options or in the URL, or set {}",
            missing.join("`, `"),
            variables.join(", ")
        ))
    }

    fn missing(&self) -> impl Iterator<Item = &'static str> {
        let required = [
            ("seeds", self.seeds.is_none()),
            ("ca", self.ca.is_none()),
            ("cert", self.cert.is_none()),
            ("key", self.key.is_none()),
        ];
        let required = required.into_iter();
        required.filter_map(|(name, is_missing)| is_missing.then_some(name))
    }

    fn is_complete(&self) -> bool {
        self.missing().next().is_none()
    }

    /// Adds the variables, `ANNULET_URL` and the profile that `ANNULET_PROFILE` names.
    fn or_environment(self, environment: &impl Environment, of_url: Self) -> Result<Self> {
        let pem = |name| {
            let value = environment.variable(name)?.into_string();
            Some(value.map_or_else(|path| Pem::File(path.into()), Pem::from))
        };
        let variables = Self {
            seeds: parsed(environment, SEEDS, url::parse_seeds)?,
            ca: pem(CA),
            cert: pem(CERT),
            key: pem(KEY),
            ..Self::default()
        };
        // Complete arguments take the place of that profile.
        let path = environment.variable(PROFILE_VARIABLE);
        let path = path.filter(|_| !self.is_complete()).map(PathBuf::from);
        let profile = path.as_deref().map(Profile::load).transpose()?;
        let without_url = self.clone().or(variables.clone());
        let options = without_url.clone().or(of_url.clone());
        let of_profile = profile.as_ref().map(|profile| profile.seeds.clone());
        let rivals = match &self.seeds {
            // The arguments choose the cluster, and replace every setting of the URL.
            Some(_) if options == without_url => vec![],
            Some(_) => vec![(URL, of_url.seeds), ("an argument", self.seeds)],
            None => vec![
                (SEEDS, variables.seeds),
                (URL, of_url.seeds),
                (PROFILE_VARIABLE, of_profile),
            ],
        };
        options.check_one_cluster(&rivals)?;
        Ok(match profile.zip(path) {
            Some((profile, path)) => options.or_profile(profile, &path),
            None => options,
        })
    }

    /// Refuses two sources without a common seed, because one of them would have to be ignored.
    fn check_one_cluster(&self, sources: &[(&str, Option<Vec<String>>)]) -> Result<()> {
        let pairs = self.address_map.iter().flatten();
        let map: HashMap<_, _> = pairs.map(|(advertised, dial)| (advertised, dial)).collect();
        let dialled = |seed: &String| map.get(seed).unwrap_or(&seed).to_ascii_lowercase();
        let mut earlier: Vec<(&str, HashSet<String>)> = Vec::new();
        for (name, seeds) in sources {
            let Some(seeds) = seeds else { continue };
            let seeds: HashSet<_> = seeds.iter().map(dialled).collect();
            if let Some((other, _)) = earlier.iter().find(|(_, one)| one.is_disjoint(&seeds)) {
                return Err(invalid(format!(
                    "{other} and {name} have no seed in common, so they may name different \
                     clusters: remove one of them; to set only a bucket, write \
                     {URL}=annulet:///BUCKET"
                )));
            }
            earlier.push((name, seeds));
        }
        Ok(())
    }

    fn or_profile(mut self, mut profile: Profile, path: &Path) -> Self {
        // Other seeds may belong to another cluster than the cached view does.
        if self.seeds.is_some() {
            profile.view_cache = None;
        } else {
            self.profile = std::path::absolute(path).ok();
        }
        self.or(profile.into())
    }

    fn or(self, other: Self) -> Self {
        Self {
            profile: self.profile.or(other.profile),
            url: self.url.or(other.url),
            seeds: self.seeds.or(other.seeds),
            ca: self.ca.or(other.ca),
            cert: self.cert.or(other.cert),
            key: self.key.or(other.key),
            address_map: self.address_map.or(other.address_map),
            lazy: self.lazy || other.lazy,
            connect_timeout: self.connect_timeout.or(other.connect_timeout),
            bucket: self.bucket.or(other.bucket),
            zone: self.zone.or(other.zone),
            region: self.region.or(other.region),
            view_cache: self.view_cache.or(other.view_cache),
            timeout: self.timeout.or(other.timeout),
            level: self.level.or(other.level),
            connections_max: self.connections_max.or(other.connections_max),
            idle_after: self.idle_after.or(other.idle_after),
            check_one_in: self.check_one_in.or(other.check_one_in),
            circuit_breaker: self.circuit_breaker || other.circuit_breaker,
            failover: self.failover || other.failover,
        }
    }
}

impl From<Profile> for ConnectOptions {
    fn from(profile: Profile) -> Self {
        Self {
            seeds: Some(profile.seeds),
            ca: Some(profile.ca.into()),
            cert: Some(profile.cert.into()),
            key: Some(profile.key.into()),
            bucket: profile.bucket,
            zone: profile.zone,
            region: profile.region,
            view_cache: profile.view_cache,
            timeout: profile.timeout_ms.map(Duration::from_millis),
            level: profile.level,
            ..Self::default()
        }
    }
}

/// Parses a variable if it is set. An error names the variable.
fn parsed<T>(
    environment: &impl Environment,
    name: &str,
    parse: impl Fn(&str) -> Result<T>,
) -> Result<Option<T>> {
    let parse = |value: OsString| match value.to_str() {
        Some(text) => parse(text).map_err(|e| invalid(format!("{name}: {}", e.message()))),
        None => Err(invalid(format!("{name} is not valid UTF-8"))),
    };
    environment.variable(name).map(parse).transpose()
}

const URL: &str = "ANNULET_URL";
const SEEDS: &str = "ANNULET_SEEDS";
const CA: &str = "ANNULET_CA";
const CERT: &str = "ANNULET_CERT";
const KEY: &str = "ANNULET_KEY";
const ADDRESS_MAP: &str = "ANNULET_ADDRESS_MAP";
