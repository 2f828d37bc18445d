//! Flags that several commands share.

use crate::units;
use annulet::Level;
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

const GLOBAL: &str = "Global options";

/// Flags of every command.
#[derive(Args, Clone, Debug)]
pub(crate) struct Common {
    /// Profile with the cluster's seeds and your certificate, or an annulet:// URL. Defaults to
    /// $ANNULET_SEEDS, $ANNULET_URL and $ANNULET_PROFILE, then .annulet/profile.toml in this
    /// directory or a parent, then annulet/profile.toml in your configuration directory
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    pub(crate) profile: Option<PathBuf>,
    /// Print results and errors as JSON
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(crate) json: bool,
}

/// Flags of every data command.
#[derive(Args, Clone, Debug)]
pub(crate) struct Target {
    /// Bucket to use. Defaults to the bucket of the URL or the profile, then `default`
    #[arg(long, value_name = "NAME")]
    pub(crate) bucket: Option<String>,
    /// Consistency level: one, quorum, all, local_quorum, each_quorum, available, or replica counts
    /// such as r=1,w=3. Defaults to the profile's level, then the bucket's
    #[arg(long, value_name = "LEVEL")]
    pub(crate) level: Option<Level>,
    /// Timeout for each operation, such as 500ms or 90s; a bare number is seconds
    #[arg(long, value_name = "D", value_parser = units::duration)]
    pub(crate) timeout: Option<Duration>,
}

/// Flags of the data commands that can resume a session.
#[derive(Args, Clone, Debug)]
pub(crate) struct InSession {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Session file, created if missing. Commands that share it get read-your-writes and monotonic
    /// reads
    #[arg(long, value_name = "FILE")]
    pub(crate) session: Option<PathBuf>,
}
