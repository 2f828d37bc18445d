//! Restores only some keys, into a bucket that is in use.

use super::target::Target;
use crate::commands::data::bytes_of;
use crate::confirm::confirmed;
use crate::failure::Failure;
use crate::output;
use annulet::Mode;
use clap::Args;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;

#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct KeySelection {
    /// Restore only this key, unless it exists; repeat the flag for several
    #[arg(long = "key", value_name = "KEY")]
    keys: Vec<OsString>,
    /// Restore only the keys that start with these bytes and do not exist
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Confirm that nothing writes the selected keys meanwhile, as an lww bucket requires
    #[arg(long)]
    writers_stopped: bool,
}

impl KeySelection {
    /// Whether the restore is limited to some keys.
    pub(super) fn is_partial(&self) -> bool {
        self.prefix.is_some() || !self.keys.is_empty()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let has_prefix = |prefix: &OsString| key.starts_with(prefix.as_bytes());
        !self.is_partial()
            || self.prefix.as_ref().is_some_and(has_prefix)
            || self.keys.iter().any(|one| one.as_bytes() == key)
    }

    /// Identifies the selection in the name of the journal.
    pub(super) fn identity(&self) -> Value {
        let bytes = |text: &OsString| bytes_of(text.clone()).to_vec();
        json!([
            Vec::from_iter(self.keys.iter().map(bytes)),
            self.prefix.as_ref().map(bytes)
        ])
    }

    pub(super) fn check(&self, buckets: usize) -> Result<(), Failure> {
        // Usually an unset variable in a script.
        if self
            .keys
            .iter()
            .chain(&self.prefix)
            .any(|text| text.is_empty())
        {
            return Err(Failure::usage("the key or prefix is empty"));
        }
        if self.is_partial() && buckets != 1 {
            let why = "--key and --prefix apply to a single bucket";
            return Err(Failure::usage(why).advise("select one with --bucket"));
        }
        Ok(())
    }

    /// An `lww` bucket has no conditional put, so a write after the check for a key could be lost.
    pub(super) fn confirm(&self, target: &Target<'_>, json: bool) -> Result<(), Failure> {
        let is_in_use = target.keeps_existing && target.existing.is_some();
        if self.writers_stopped || !is_in_use || target.policy.mode != Mode::Lww {
            return Ok(());
        }
        let why = format!(
            "bucket {} has mode lww, so the restore can overwrite a selected key that is written \
             while it runs",
            target.policy.shown_name()
        );
        if !json && std::io::stdin().is_terminal() {
            output::note(&format!("{why}; stop the writers of those keys first"));
            if confirmed("stopped")? {
                return Ok(());
            }
        }
        Err(Failure::usage(why)
            .advise("stop the writers of those keys, and pass --writers-stopped"))
    }
}
