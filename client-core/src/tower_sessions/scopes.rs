//! Warns if two stores of a process share their sessions. A refusal would break application
//! factories.

use annulet_protocol::sync::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// By bucket and cookie name.
static SCOPES: Mutex<BTreeMap<(String, String), Shared>> = Mutex::new(BTreeMap::new());

/// Held by a store and its clones while they use the sessions of one bucket and cookie name.
#[derive(Debug)]
pub(super) struct Scope {
    _holder: Arc<()>,
}

#[derive(Default)]
struct Shared {
    holders: Arc<()>,
    has_warned: bool,
}

impl Scope {
    pub(super) fn enter(bucket: &str, cookie_name: &str) -> Self {
        let mut scopes = SCOPES.lock();
        let shared = scopes.entry((bucket.into(), cookie_name.into()));
        let shared = shared.or_default();
        if Arc::strong_count(&shared.holders) > 1 && !shared.has_warned {
            shared.has_warned = true;
            tracing::warn!(
                "two session stores share their sessions in bucket `{bucket}`, so the cookie of \
                 one can log in to the other: if they serve different logins, pass each layer's \
                 cookie name to its store's `with_cookie_name`"
            );
        }
        Scope {
            _holder: Arc::clone(&shared.holders),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_live_stores_of_one_bucket_and_name_cause_a_warning() {
        let has_warned = || SCOPES.lock()[&("web".into(), "id".into())].has_warned;
        drop(Scope::enter("web", "id"));
        let _others = [("web", "id"), ("web", "admin"), ("other", "id")]
            .map(|(bucket, name)| Scope::enter(bucket, name));
        assert!(!has_warned());
        let _second = Scope::enter("web", "id");
        assert!(has_warned());
    }
}
