//! The regions of a bucket, and the regions that a cluster allows.

use crate::bounded;
use crate::limits::{NAME_BYTES_MAX, REGIONS_MAX};
use serde::{Deserialize, Serialize};

/// As the only name in a command, stands for the regions that the cluster has now.
pub const CURRENT: &str = "current";
/// As the only name in a command, stands for every region, including future ones.
pub const ALL: &str = "all";

/// A bucket's home regions, in an epoch record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketRegions {
    /// The bucket's number.
    pub number: u32,
    /// The names, sorted. Empty means every region.
    #[serde(deserialize_with = "bounded::list::<REGIONS_MAX, _, _>")]
    pub regions: Vec<String>,
}

/// The regions in which nodes may join, in a command or an epoch record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowedRegions {
    /// The names. Empty allows any region.
    #[serde(deserialize_with = "bounded::list::<REGIONS_MAX, _, _>")]
    pub regions: Vec<String>,
}

/// Whether a list of regions, in which empty means all, includes this one.
pub fn includes(regions: &[String], region: &str) -> bool {
    regions.is_empty() || regions.iter().any(|name| name == region)
}

/// The known region that differs from `name` only in case or spaces, unless `name` is known too.
pub fn misspelt<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let normal = |name: &str| name.split_whitespace().collect::<String>().to_lowercase();
    let mut similar = None;
    let wanted = normal(name);
    for other in known {
        if other == name {
            return None;
        }
        similar = similar.or((normal(other) == wanted).then_some(other));
    }
    similar
}

/// The names for a message, each in backticks.
pub fn listed<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let quoted = names.into_iter().map(|name| format!("`{}`", name.as_ref()));
    quoted.collect::<Vec<_>>().join(", ")
}

/// Checks the limits of a list of names, and that it is sorted.
///
/// # Errors
/// States the limits.
pub fn check_names(names: &[String]) -> Result<(), String> {
    if names.len() > REGIONS_MAX || names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(format!(
            "a list of regions may have {REGIONS_MAX} names of at most {NAME_BYTES_MAX} bytes"
        ));
    }
    if !names.is_sorted_by(|a, b| a < b) {
        return Err("regions are unsorted or duplicated".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_misspelt_if_only_case_or_spaces_set_it_apart() {
        let known = ["", "eu", "us east"];
        for (name, meant) in [
            ("EU", "eu"),
            ("eu ", "eu"),
            ("USEast", "us east"),
            (" ", ""),
        ] {
            assert_eq!(misspelt(name, known), Some(meant));
        }
        assert_eq!((misspelt("eu", known), misspelt("ap", known)), (None, None));
        assert_eq!(misspelt("EU", ["eu", "EU"]), None, "both exist already");
    }
}
