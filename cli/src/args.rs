//! Flags that several commands share.

use crate::units;
use annulet::Level;
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

/// What every command takes.
#[derive(Args, Clone, Debug)]
pub(crate) struct Common {
    /// The cluster and who you are there; else $ANNULET_PROFILE, else .annulet/profile.toml here
    /// or in a parent folder, else annulet/profile.toml in your configuration folder
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) profile: Option<PathBuf>,
    /// Print results, and errors, as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

/// What every command on data takes.
#[derive(Args, Clone, Debug)]
pub(crate) struct Target {
    /// Bucket; else the profile's, else `default`
    #[arg(long, value_name = "NAME")]
    pub(crate) bucket: Option<String>,
    /// one, quorum, all, local_quorum, each_quorum, available, or as r=1,w=3; else the profile's,
    /// else the bucket's
    #[arg(long, value_name = "LEVEL")]
    pub(crate) level: Option<Level>,
    /// How long an operation may take: 500ms, 90s, a bare number is seconds
    #[arg(long, value_name = "D", value_parser = units::duration)]
    pub(crate) timeout: Option<Duration>,
}

/// What every command on data takes that can go on from a session.
#[derive(Args, Clone, Debug)]
pub(crate) struct InSession {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Go on from the session in this file, and keep it there: nothing older is shown than what its
    /// earlier commands wrote or saw. The file is made if it is not there
    #[arg(long, value_name = "FILE")]
    pub(crate) session: Option<PathBuf>,
}
