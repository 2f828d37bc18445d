//! The `import`, `export`, `backup` and `restore` commands, and the file formats that they share.

pub(crate) mod backup;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod record;
pub(crate) mod restore;
mod space;
pub(crate) mod state;

use crate::commands::cluster::status::counted;
use crate::failure::Failure;
use crate::{confirm, output};
use clap::ValueEnum;
use std::io::IsTerminal;
use std::path::Path;

/// The file formats of `import` and `export`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Comma-separated values with a header row
    Csv,
    /// JSON Lines: one JSON object per line
    Jsonl,
    /// A directory with one file per key; slashes in a key form subdirectories
    Folder,
}

impl Format {
    /// The format that the file's extension implies.
    pub(crate) fn of_name(path: &Path) -> Option<Self> {
        let extension = path.extension().and_then(|extension| extension.to_str());
        match extension.unwrap_or_default().to_ascii_lowercase().as_str() {
            "csv" => Some(Self::Csv),
            "jsonl" | "ndjson" => Some(Self::Jsonl),
            _ => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Csv => "csv",
            Self::Jsonl => "jsonl",
            Self::Folder => "folder",
        }
    }
}

/// Warns about a command that is probably a mistake, and asks for confirmation on a terminal.
/// With `--json`, the caller puts the warning in its result instead.
fn confirm_intent(warning: Option<&str>, json: bool) -> Result<(), Failure> {
    let Some(warning) = warning.filter(|_| !json) else {
        return Ok(());
    };
    output::note(&format!("warning: {warning}"));
    let can_ask = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if can_ask && !confirm::confirmed("yes")? {
        return Err(Failure::usage(
            "nothing was written because the command was not confirmed",
        ));
    }
    Ok(())
}

/// Whether a bucket's quota refused a write.
fn is_over_quota(error: &annulet::Error) -> bool {
    error.reason() == Some(annulet::Reason::Quota)
}

/// The most problems that are reported individually. The rest are only counted.
pub(crate) const PROBLEMS_SHOWN: usize = 100;
