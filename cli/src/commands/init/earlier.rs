//! The bundles that `annulet init` wrote before, which `--add` follows and updates.

use super::CONFIG;
use super::host::Host;
use crate::failure::Failure;
use crate::files::{self, Access};
use crate::output;
use annulet_server::config::size;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use toml::{Spanned, Value};

/// The settings of a bundle that concern added nodes.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    pub(super) data: Option<String>,
    #[serde(deserialize_with = "size::optional")]
    pub(super) value_bytes_max: Option<u32>,
    peers: Option<Spanned<BTreeSet<String>>>,
}

/// The settings of the newest bundle.
pub(super) fn newest(dir: &Path, known: &[String]) -> Settings {
    let newest = bundles(dir, known).next_back();
    newest.map(|(_, _, settings)| settings).unwrap_or_default()
}

/// Extends `peers` in the bundles that list the `known` nodes, and leaves all other text alone.
/// Returns whether a file changed.
pub(super) fn update_peers(
    dir: &Path,
    known: &[String],
    peers: &[String],
) -> Result<bool, Failure> {
    let expected: BTreeSet<_> = known.iter().cloned().collect();
    let mut has_changed = false;
    for (path, mut text, settings) in bundles(dir, known) {
        let Some(list) = settings.peers else { continue };
        if *list.get_ref() != expected {
            output::note(&format!(
                "note: {} was not updated, because its `peers` differ from certs/seeds: list the \
                 same nodes in both, and none that has left",
                path.display()
            ));
        } else if peers != known {
            text.replace_range(list.span(), &Value::from(peers.to_vec()).to_string());
            files::write_new(&path, &text, Access::Public, true)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// The path, text and settings of each bundle that the operator has not moved to its node.
fn bundles(
    dir: &Path,
    known: &[String],
) -> impl DoubleEndedIterator<Item = (PathBuf, String, Settings)> {
    known.iter().filter_map(move |address| {
        let name = address.parse::<Host>().ok()?.name();
        let path = dir.join("servers").join(name).join(CONFIG);
        let text = files::read_text(&path).ok()?;
        let settings = toml::from_str(&text).ok()?;
        Some((path, text, settings))
    })
}
