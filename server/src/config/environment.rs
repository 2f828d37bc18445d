//! Settings from environment variables: `ANNULET_SERVER_<SETTING>`, and
//! `ANNULET_SERVER_<TABLE>_<SETTING>` for a setting in a table.
//!
//! No setting is listed here. A variable's text is tried in several forms, and the first form that
//! [`Config`] accepts under that name is its value.

use super::{Config, TlsFiles};
use std::ffi::OsString;
use toml::{Table, Value};

/// The start of the name of every variable that holds a server setting.
pub const PREFIX: &str = "ANNULET_SERVER_";

/// The settings that the environment overrides.
#[derive(Debug, Default)]
pub struct Environment {
    settings: Table,
    /// The variables that gave those settings.
    names: Vec<String>,
    unknown: Vec<String>,
}

impl Environment {
    /// Takes the settings from these variables. An empty variable counts as not set.
    ///
    /// # Errors
    /// Names the variable whose value does not fit its setting.
    pub fn of(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Result<Self, String> {
        let mut variables: Vec<_> = variables.into_iter().collect();
        // A whole table comes before its settings, which override it.
        variables.sort();
        let mut environment = Self::default();
        let defaults = defaults();
        for (name, text) in variables {
            let name = name.to_string_lossy();
            let Some(setting) = name.strip_prefix(PREFIX).filter(|_| !text.is_empty()) else {
                continue;
            };
            let named = |why: &str| format!("environment variable {name}: {why}");
            let text = text
                .to_str()
                .ok_or_else(|| named("the value is not UTF-8"))?;
            match read(&defaults, &setting.to_lowercase(), text).map_err(|why| named(&why))? {
                Some(setting) => {
                    merge(&mut environment.settings, setting);
                    environment.names.push(name.into_owned());
                }
                None => environment.unknown.push(name.into_owned()),
            }
        }
        Ok(environment)
    }

    /// The variables with the prefix that name no setting. They are not an error, because
    /// Kubernetes sets such variables for a Service named `annulet-server`.
    pub fn unknown(&self) -> &[String] {
        &self.unknown
    }

    /// A validation error with the name of the variable that it is about, if there is one.
    pub fn blame(&self, why: &str) -> Option<String> {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c);
        let setting = why.split(is_separator).find(|word| !word.is_empty())?;
        let exact = format!("{PREFIX}{}", setting.replace('.', "_").to_uppercase());
        let in_table = setting.split_once('.').filter(|(table, key)| {
            self.settings
                .get(*table)
                .is_some_and(|table| table.get(key).is_some())
        });
        let whole = in_table.map(|(table, _)| format!("{PREFIX}{}", table.to_uppercase()));
        let name = [Some(exact), whole]
            .into_iter()
            .flatten()
            .find(|name| self.names.contains(name))?;
        Some(format!("environment variable {name}: {why}"))
    }

    /// Lets the file omit this required setting, because the caller sets it afterwards.
    pub fn waive(&mut self, setting: &str) {
        self.settings.insert(setting.to_owned(), "".into());
    }

    /// These settings over the defaults, not yet validated. A required setting that has no variable
    /// is empty.
    ///
    /// # Errors
    /// If the variables do not fit together.
    pub fn over_defaults(&self) -> Result<Config, String> {
        self.over(defaults())
    }

    /// These settings over the text of a file, not yet validated.
    pub(super) fn over_text(&self, text: &str) -> Result<Config, String> {
        let failed = |error: toml::de::Error| error.to_string();
        if self.settings.is_empty() {
            // Only this way gives errors a line number.
            toml::from_str(text).map_err(failed)
        } else {
            self.over(text.parse().map_err(failed)?)
        }
    }

    pub(super) fn has(&self, setting: &str) -> bool {
        self.settings.contains_key(setting)
    }

    fn over(&self, mut settings: Table) -> Result<Config, String> {
        merge(&mut settings, self.settings.clone());
        let config = settings.try_into();
        config.map_err(|error| error.to_string().trim_end().replace('\n', " "))
    }
}

/// A table with only this setting, or `None` if there is no such setting.
fn read(defaults: &Table, setting: &str, text: &str) -> Result<Option<Table>, String> {
    let in_table = defaults.iter().find_map(|(table, value)| {
        let key = setting.strip_prefix(table.as_str())?.strip_prefix('_')?;
        value.is_table().then_some((table, key))
    });
    let key = in_table.map_or(setting, |(_, key)| key);
    let mut errors = Vec::new();
    for value in forms(key, text) {
        let is_structured = value.is_table() || text.trim_start().starts_with('[');
        let mut only = Table::from_iter([(key.to_owned(), value)]);
        if let Some((table, _)) = in_table {
            only = Table::from_iter([(table.clone(), only.into())]);
        }
        let mut all = defaults.clone();
        merge(&mut all, only.clone());
        match all.try_into::<Config>() {
            Ok(_) => return Ok(Some(only)),
            Err(error) => errors.push((is_structured, error.message().to_owned())),
        }
    }
    // The first form is a string, so an unknown field there is the setting itself.
    if errors
        .first()
        .is_some_and(|(_, why)| why.starts_with("unknown field"))
    {
        return Ok(None);
    }
    let structured = errors.iter().rfind(|(is_structured, _)| *is_structured);
    Err(structured
        .or(errors.first())
        .map(|(_, why)| why.clone())
        .unwrap_or_default())
}

/// What a text can mean, in order: a string, a TOML value, the setting as it is written in a file,
/// and a comma-separated list.
fn forms(key: &str, text: &str) -> impl Iterator<Item = Value> {
    let value = text.trim().parse::<Value>().ok();
    let file = text.parse::<Table>().ok().filter(|file| file.len() == 1);
    let in_file = file.and_then(|mut file| file.remove(key));
    let items = text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    let list = Value::Array(items.map(Value::from).collect());
    let list = (!text.contains(['"', '\'', '='])).then_some(list);
    [Some(text.into()), value, in_file, list]
        .into_iter()
        .flatten()
}

/// Tables are merged by key, and all other values are replaced.
fn merge(settings: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (settings.get_mut(&key), value) {
            (Some(Value::Table(table)), Value::Table(value)) => merge(table, value),
            (_, value) => drop(settings.insert(key, value)),
        }
    }
}

fn defaults() -> Table {
    let tls = TlsFiles {
        ca: "".into(),
        cert: "".into(),
        key: "".into(),
    };
    Table::try_from(Config::new("", "", tls)).expect("the default settings are valid TOML")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(variables: &[(&str, &str)]) -> Result<Environment, String> {
        let variable =
            |(name, text): &(&str, &str)| (format!("{PREFIX}{name}").into(), text.into());
        Environment::of(variables.iter().map(variable))
    }

    fn config(variables: &[(&str, &str)]) -> Config {
        of(variables).unwrap().over_defaults().unwrap()
    }

    #[test]
    fn every_setting_has_a_variable() {
        let mut all = config(&[]);
        all.advertise = Some("a:1".into());
        all.cluster = Some("c.toml".into());
        all.cache_bytes = Some(7);
        all.value_bytes_max = Some(8);
        all.replace = "0000000000000001".parse().ok();
        all.limits.open_files = Some(9);
        all.cluster_id = "1".repeat(32).parse().ok();
        let mut settings = Table::try_from(&all).unwrap();
        let limits = settings.remove("limits").unwrap();
        let limits = limits.as_table().unwrap().iter();
        let limits = limits.map(|(key, value)| (format!("limits_{key}"), value.clone()));
        let variables = settings.into_iter().chain(limits).map(|(key, value)| {
            let text = value.as_str().map_or(value.to_string(), str::to_owned);
            (
                format!("{PREFIX}{}", key.to_uppercase()).into(),
                text.into(),
            )
        });
        let environment = Environment::of(variables).unwrap();
        assert_eq!(environment.unknown(), [""; 0]);
        assert_eq!(environment.over_defaults(), Ok(all));
    }

    #[test]
    fn the_type_of_the_setting_decides_how_a_text_is_read() {
        let read = config(&[("ZONE", "1"), ("REGION", "true"), ("CAPACITY", " 2\n")]);
        assert_eq!(
            (&*read.zone, &*read.region, read.capacity),
            ("1", "true", 2)
        );
        for size in ["1MiB", "1048576", "1_048_576"] {
            assert_eq!(config(&[("CACHE_BYTES", size)]).cache_bytes, Some(1 << 20));
        }
        for list in ["[::1]:1,b:2", "[::1]:1, b:2,\n", r#"["[::1]:1", "b:2"]"#] {
            assert_eq!(config(&[("PEERS", list)]).peers, ["[::1]:1", "b:2"]);
        }
        for table in ["{ streams = 5, stop_ms = 1 }", "[limits]\nstreams = 5"] {
            let limits = config(&[("LIMITS_STOP_MS", "7"), ("LIMITS", table)]).limits;
            assert_eq!((limits.streams, limits.stop_ms), (5, 7));
        }
    }

    #[test]
    fn an_array_of_tables_is_toml_text() {
        let inline = config(&[("IDENTITY", "[{ dns = 'a', role = 'admin' }]")]);
        let as_in_file = config(&[("IDENTITY", "[[identity]]\ndns = 'a'\nrole = 'admin'\n")]);
        assert_eq!((inline.identity.len(), inline), (1, as_in_file));
        let error = of(&[("IDENTITY", "[{ host = 'a' }]")]).unwrap_err();
        assert!(error.contains("unknown field `host`"), "{error}");
    }

    #[test]
    fn a_bad_value_is_an_error_and_an_unknown_name_is_reported() {
        for (name, text, expected) in [
            ("CAPACITY", "two", "expected u32"),
            ("BLOB_COMPRESSION", "gzip", "one of `none`, `lz4`, `zstd`"),
            ("OPEN_DATA", "yes", "expected a boolean"),
            ("LIMITS", "{ threads = 1 }", "unknown field `threads`"),
            ("PEERS", "[\"a:1\"", "expected a sequence"),
        ] {
            let error = of(&[(name, text)]).unwrap_err();
            assert!(error.contains(name) && error.contains(expected), "{error}");
        }
        let read = of(&[("PORT", "tcp://a:1"), ("LIMITS_X", "1"), ("CAPACITY", "")]).unwrap();
        let unknown = ["LIMITS_X", "PORT"].map(|name| format!("{PREFIX}{name}"));
        assert_eq!(read.unknown(), unknown);
    }

    #[test]
    fn variables_complete_and_override_a_file_and_keep_their_own_paths() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.toml");
        let text = "data = 'a'\nca = 'c'\ncert = 'c'\nkey = 'k'\nbootstrap = true\n\
                    [limits]\nstreams = 5\nstop_ms = 1";
        std::fs::write(&path, text).unwrap();
        let variables = [("DATA", "b"), ("LISTEN", "h:1"), ("LIMITS_STOP_MS", "7")];
        let read = Config::read_with(&path, &of(&variables).unwrap()).unwrap();
        assert_eq!(
            (read.data, read.key),
            ("b".into(), directory.path().join("k"))
        );
        assert_eq!((read.limits.streams, read.limits.stop_ms), (5, 7));
    }
}
