//! The scripts that a gateway knows by their SHA-1.

use super::{Script, check_length, sha1_hex};
use crate::Reply;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Evicts the least recently used script. Clients send it again after `NOSCRIPT`.
#[derive(Debug, Default)]
pub struct Cache {
    /// Each script with the number of its last use.
    scripts: BTreeMap<String, (Arc<Script>, u64)>,
    uses: u64,
    bytes: usize,
}

impl Cache {
    /// # Errors
    /// The script is too long, or has an invalid shebang.
    pub fn insert(&mut self, source: &Bytes) -> Result<Arc<Script>, Reply> {
        check_length(source)?;
        let sha = sha1_hex(source);
        if let Some(script) = self.touch(&sha) {
            return Ok(script);
        }
        let script = Arc::new(Script::new(sha.clone(), source)?);
        self.bytes += script.body.len();
        self.scripts.insert(sha, (Arc::clone(&script), self.uses));
        while self.scripts.len() > SCRIPTS_MAX || self.bytes > BYTES_MAX {
            let oldest = self.scripts.values().min_by_key(|(_, used)| *used);
            let Some((oldest, _)) = oldest.cloned() else {
                break;
            };
            self.scripts.remove(&oldest.sha);
            self.bytes -= oldest.body.len();
        }
        Ok(script)
    }

    /// A script that has failed to compile counts as unknown.
    pub(crate) fn find(&mut self, sha: &[u8]) -> Option<Arc<Script>> {
        let sha = str::from_utf8(sha)
            .ok()
            .filter(|sha| sha.len() == SHA_DIGITS)?;
        let script = self.touch(&sha.to_ascii_lowercase())?;
        script
            .compiled
            .get()
            .is_none_or(Result::is_ok)
            .then_some(script)
    }

    pub(crate) fn len(&self) -> usize {
        self.scripts.len()
    }

    fn touch(&mut self, sha: &str) -> Option<Arc<Script>> {
        self.uses += 1;
        let (script, used) = self.scripts.get_mut(sha)?;
        *used = self.uses;
        Some(Arc::clone(script))
    }
}

const SCRIPTS_MAX: usize = 1_024;
/// The limit of their sources together.
const BYTES_MAX: usize = 8 << 20;
const SHA_DIGITS: usize = 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_scripts_are_evicted_at_either_limit() {
        for (length, fitting) in [(10, SCRIPTS_MAX), (64 << 10, 128)] {
            let mut cache = Cache::default();
            let source = |n: usize| Bytes::from(format!("{n:10}{}", " ".repeat(length - 10)));
            let sha = |n| sha1_hex(&source(n)).into_bytes();
            for n in 0..=fitting {
                cache.insert(&source(n)).unwrap();
                assert!(cache.find(&sha(0)).is_some());
            }
            assert_eq!((cache.len(), cache.find(&sha(1))), (fitting, None));
        }
    }
}
