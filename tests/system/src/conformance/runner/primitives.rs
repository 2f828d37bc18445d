//! The steps for counters, locks, bulk deletes, text and JSON.

use super::{Done, Runner, flag, float, reading, shown, text, wait};
use crate::conformance::shown::{Item, Items, Shown};
use annulet::facade::{IncrementOptions, LockOptions};
use serde_json::Value;

fn part(name: &'static str, item: Item) -> Done {
    Ok(Shown::Items(Items::from([(name, item)])))
}

impl Runner<'_> {
    pub(super) fn increment(&mut self, step: &Value) -> Done {
        let bucket = self.bucket(step)?;
        let key = self.key(step, &step["key"]);
        let by = step["by"].as_i64().expect("an amount");
        let options = IncrementOptions {
            ttl_ms: float(step, "ttl_ms"),
            expires_at_ms: float(step, "expires_at_ms"),
            timeout_ms: float(step, "timeout_ms"),
            must_exist: flag(step, "must_exist"),
        };
        if text(step, "do") == Some("increment") {
            let count = wait(bucket.increment(key, by, options))?;
            return part("count", Item::Text(count.to_string()));
        }
        let count = wait(bucket.increment_detailed(key, by, options))?;
        let expiry = count.expires_at_ms.map_or(Item::None, Item::Number);
        Ok(Shown::Items(Items::from([
            ("count", Item::Text(count.value.to_string())),
            ("expires_at_ms", expiry),
        ])))
    }

    pub(super) fn lock(&mut self, step: &Value) -> Done {
        let name = text(step, "lock").unwrap_or_default();
        match text(step, "do").unwrap_or_default() {
            "is_held" => Ok(self.locks[name].is_held().into()),
            "release" => shown(self.locks[name].release()),
            _ => {
                let bucket = self.bucket(step)?;
                let key = self.key(step, &step["key"]);
                let ttl_ms = float(step, "ttl_ms").expect("a TTL");
                let timeout_ms = float(step, "timeout_ms");
                let lock = wait(bucket.lock(key, ttl_ms, LockOptions { timeout_ms }))?;
                let is_highest = self.locks.values().all(|one| one.token() < lock.token());
                self.locks.insert(name.to_owned(), lock);
                part("highest_token", Item::Flag(is_highest))
            }
        }
    }

    pub(super) fn delete_many(&mut self, step: &Value) -> Done {
        let bucket = self.bucket(step)?;
        let options = self.writing(step);
        let deleted = match (step.get("prefix"), step.get("group")) {
            (Some(prefix), _) => {
                let across_groups = flag(step, "across_groups");
                wait(bucket.delete_prefix(self.key(step, prefix), across_groups, options))?
            }
            (None, Some(group)) => wait(bucket.delete_group(self.key(step, group), options))?,
            (None, None) => wait(bucket.clear(options))?,
        };
        part("deleted", Item::Number(deleted))
    }

    /// Each language encodes by its own means, so the facade has no `put_json`.
    pub(super) fn encoded(&mut self, step: &Value) -> Done {
        let bucket = self.bucket(step)?;
        let key = self.key(step, &step["key"]);
        if text(step, "do") == Some("put_json") {
            let value = step["json"].to_string().into();
            return shown(bucket.put(key, value, self.writing(step)));
        }
        let entry = wait(bucket.get(key, reading(step)))?.expect("a value");
        if text(step, "do") == Some("get_text") {
            return part("text", Item::Text(entry.text()?.to_owned()));
        }
        let strings = entry.json::<Vec<String>>()?.into_iter();
        part("json", Item::Set(strings.map(Into::into).collect()))
    }
}
