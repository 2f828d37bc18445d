//! Decides what a request stores if another request has saved its session meanwhile.

use serde_json::{Map, Value};

pub(super) type Fields = Map<String, Value>;

/// The request's own fields, with those that the other request has added. If that would undo a
/// change, which may be a login or a logout, only the request's removals apply.
pub(super) fn reconcile(loaded: &Fields, stored: &Fields, own: &Fields) -> Fields {
    let mut result = stored.clone();
    if undoes(loaded, stored, own) {
        apply_removals(loaded, &mut result, own);
    } else {
        result.retain(|name, _| !loaded.contains_key(name));
        result.extend(own.clone());
    }
    result
}

fn undoes(loaded: &Fields, stored: &Fields, own: &Fields) -> bool {
    loaded.iter().any(|(name, loaded)| {
        let [stored, own] = [stored, own].map(|fields| fields.get(name).unwrap_or(&Value::Null));
        if stored == loaded || stored == own {
            return false;
        }
        match (loaded, stored, own) {
            _ if own == loaded => true,
            (Value::Object(loaded), Value::Object(stored), Value::Object(own)) => {
                undoes(loaded, stored, own)
            }
            (Value::Object(_), _, Value::Object(_)) => true,
            _ => is_unset(stored) && !is_unset(own),
        }
    })
}

fn apply_removals(loaded: &Fields, stored: &mut Fields, own: &Fields) {
    stored.retain(|name, stored| {
        match (loaded.get(name), stored, own.get(name)) {
            (Some(_), _, None) => return false,
            (Some(Value::Object(loaded)), Value::Object(stored), Some(Value::Object(own))) => {
                apply_removals(loaded, stored, own);
            }
            (Some(loaded), stored, Some(own)) if is_unset(own) && !is_unset(loaded) => {
                stored.clone_from(own);
            }
            _ => {}
        }
        true
    });
}

fn is_unset(value: &Value) -> bool {
    matches!(value, Value::Null | Value::Bool(false))
}
