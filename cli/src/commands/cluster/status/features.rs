//! The cluster's feature level, and the nodes that keep it from rising.

use super::listed;
use annulet::admin::FeatureStatus;
use serde_json::{Value, json};

pub(super) fn to_json(status: &FeatureStatus) -> Value {
    let holdouts = status.holdouts.iter().map(
        |node| json!({ "id": node.id.to_string(), "address": node.address, "level": node.level }),
    );
    json!({
        "level": status.level,
        "target": status.target,
        "holdouts": holdouts.collect::<Vec<_>>(),
    })
}

/// The line that names the holdouts, if there are any.
pub(super) fn holdouts(status: &FeatureStatus) -> Option<String> {
    (!status.holdouts.is_empty()).then(|| {
        format!(
            "feature level {} is waiting for: {}; upgrade or start these nodes",
            status.target,
            listed(&status.holdouts)
        )
    })
}
