//! Settings of a client.

use crate::profile::Profile;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::level::Level;
use annulet_protocol::limits::BUDGET_MS_MAX;
use std::time::Duration;

/// The default of [`Config::timeout`]. Calls use it because `Config::default` makes a system call.
pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// The minimum of [`Config::idle_after`].
const IDLE_MIN: Duration = Duration::from_secs(1);

/// Settings of a client. The defaults suit most applications.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
/// use annulet::{Client, Config, Profile};
/// use std::time::Duration;
///
/// let profile = Profile::find(None)?;
/// let config = Config {
///     idle_after: Duration::from_mins(10),
///     ..Config::of(&profile)
/// };
/// let client = Client::connect_with(profile, config).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The default timeout of operations, 1 ms to 10 minutes.
    pub timeout: Duration,
    /// The default consistency level of operations; `None`: the bucket's.
    pub level: Option<Level>,
    /// The most open connections, at least 1. The default is half of the process's limit on open
    /// files, from 512 to 16,384. A client uses one to each node, and up to two more for large
    /// writes, watches and hot keys. At the limit, the least recently used idle ones are closed;
    /// while all are busy, up to 50 more are opened each second.
    pub connections_max: usize,
    /// How long a connection stays open without use, at least 1 s.
    pub idle_after: Duration,
    /// The read repair chance: one in this many reads at level `one` also checks the other replicas
    /// in the background, and repairs stale ones. 0 turns it off.
    pub check_one_in: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            timeout: TIMEOUT_DEFAULT,
            level: None,
            connections_max: connections_max(crate::platform::files_max()),
            idle_after: Duration::from_mins(1),
            check_one_in: 10,
        }
    }
}

impl Config {
    /// The default settings, with the profile's timeout and level.
    ///
    /// ```
    /// use annulet::{Config, Profile};
    /// use std::time::Duration;
    ///
    /// let text = "seeds = ['host-1:7400']\nca = 'ca.pem'\ncert = 'a.pem'\nkey = 'a.key'";
    /// let profile = Profile::parse(&format!("{text}\ntimeout_ms = 500"))?;
    /// let config = Config::of(&profile);
    /// assert_eq!(config.timeout, Duration::from_millis(500));
    /// assert_eq!(config.connections_max, Config::default().connections_max);
    /// # Ok::<(), annulet::Error>(())
    /// ```
    pub fn of(profile: &Profile) -> Self {
        let default = Self::default();
        let timeout = profile.timeout_ms.map(Duration::from_millis);
        Self {
            timeout: timeout.unwrap_or(default.timeout),
            level: profile.level,
            ..default
        }
    }

    /// Checks that each setting is within its range.
    ///
    /// # Errors
    /// `InvalidInput`.
    pub(crate) fn check(&self) -> Result<()> {
        let timeout_ms = self.timeout.as_millis();
        let idle_ms = self.idle_after.as_millis();
        let why = if !(1..=u128::from(BUDGET_MS_MAX)).contains(&timeout_ms) {
            // Otherwise every operation with the default timeout would fail.
            format!("invalid timeout of {timeout_ms} ms: it must be 1 to {BUDGET_MS_MAX} ms")
        } else if self.connections_max == 0 {
            "invalid connection limit of 0: it must be at least 1".into()
        } else if self.idle_after < IDLE_MIN {
            format!("invalid idle time of {idle_ms} ms: it must be at least a second")
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::InvalidInput, why))
    }
}

/// Leaves half of the file descriptors to the application.
fn connections_max(files_max: u64) -> usize {
    (files_max / 2).clamp(DEFAULT_CONNECTIONS_MIN, DEFAULT_CONNECTIONS_MAX) as usize
}

const DEFAULT_CONNECTIONS_MIN: u64 = 512;
const DEFAULT_CONNECTIONS_MAX: u64 = 16_384;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_connection_limit_follows_the_file_limit() {
        let limits = [256, 1_024, 4_096, u64::MAX].map(connections_max);
        assert_eq!(limits, [512, 512, 2_048, 16_384]);
    }

    #[test]
    fn out_of_range_settings_are_rejected() {
        let usual = Config::default;
        assert_eq!(usual().check(), Ok(()));
        let timeout = Config {
            timeout: Duration::from_micros(999),
            ..usual()
        };
        let connections = Config {
            connections_max: 0,
            ..usual()
        };
        let idle = Config {
            idle_after: Duration::from_millis(999),
            ..usual()
        };
        for (config, expected) in [
            (timeout, "1 to 600000"),
            (connections, "at least 1"),
            (idle, "at least a second"),
        ] {
            let error = config.check().expect_err("the setting is out of range");
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
            assert!(error.message().contains(expected), "{error}");
        }
    }
}
