//! Decides what a request stores if another request has saved its session meanwhile.

use serde_json::{Map, Value};

pub(super) type Fields = Map<String, Value>;

/// The request's own fields, unless it has changed nothing. They are never merged. A loaded value
/// that another request has removed stays so, because that may be a logout.
pub(super) fn reconcile(loaded: &Fields, stored: Fields, mut own: Fields) -> Fields {
    if own == *loaded {
        return stored;
    }
    keep_removals(loaded, &stored, &mut own);
    own
}

fn keep_removals(loaded: &Fields, stored: &Fields, own: &mut Fields) {
    own.retain(|name, own| {
        let Some(loaded) = loaded.get(name).filter(|loaded| !is_unset(loaded)) else {
            return true;
        };
        // A new flash message survives the removal of the earlier ones.
        if own.is_array() && own != loaded {
            return true;
        }
        match (loaded, stored.get(name), own) {
            (_, None, _) => return false,
            (_, Some(stored), own) if is_unset(stored) => own.clone_from(stored),
            (Value::Object(loaded), Some(Value::Object(stored)), Value::Object(own)) => {
                keep_removals(loaded, stored, own);
            }
            _ => {}
        }
        true
    });
}

fn is_unset(value: &Value) -> bool {
    matches!(value, Value::Null | Value::Bool(false))
}
