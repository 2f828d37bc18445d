//! The steps for fills, near caches and watches.

use super::{Done, Runner, flag, float, text, wait};
use crate::conformance::shown::{Item, Items, Shown};
use annulet::WatchEvent;
use annulet::facade::{Request, Watch, WatchOptions};
use serde_json::Value;

impl Runner<'_> {
    pub(super) fn fill(&mut self, step: &Value) -> Done {
        let bucket = self.bucket(step)?;
        let fill = bucket.begin_fill(self.filled(step));
        if let found @ Some(_) = wait(fill.value())? {
            return Ok(found.into());
        }
        if flag(step, "deletes") {
            let request = Request {
                key: Some(self.key(step, &step["key"])),
                ..Request::default()
            };
            wait(bucket.call("delete".into(), request))?;
        }
        let value = self.stored(step, "computes").expect("a value");
        Ok(Some(wait(fill.commit(value))?).into())
    }

    pub(super) fn cached(&mut self, step: &Value) -> Done {
        let max_stale_ms = float(step, "max_stale_ms").expect("a duration");
        let max_bytes = float(step, "max_bytes").expect("a size");
        let cached = self.bucket(step)?.cached(max_stale_ms, max_bytes)?;
        self.caches.insert(self.name(step, "name"), cached);
        Ok(Shown::None)
    }

    pub(super) fn watch(&mut self, step: &Value) -> Done {
        let name = self.name(step, "watch");
        match text(step, "do").unwrap_or_default() {
            "watch" => {
                let key = self.key(step, &step["key"]);
                let level = text(step, "level");
                let watch = self.bucket(step)?.watch(&key, WatchOptions { level })?;
                self.watches.insert(name, (watch, 0));
            }
            "close_watch" => self.watches[&name].0.close(),
            _ => {
                let (watch, seen) = self.watches.get_mut(&name).expect("a watch");
                return next(watch, seen);
            }
        }
        Ok(Shown::None)
    }
}

fn next(watch: &Watch, seen: &mut u64) -> Done {
    let next = watch
        .next(*seen)
        .wait(|| true)
        .expect("it is not cancelled");
    let Some(next) = next.inspect_err(|_| watch.close())? else {
        return Ok(Shown::None);
    };
    *seen = next.number;
    let (state, value, retryable) = match next.event {
        WatchEvent::Value(entry) => ("value", Item::Bytes(entry.value), false),
        WatchEvent::Absent => ("absent", Item::None, false),
        WatchEvent::Unavailable(error) => ("unavailable", Item::None, error.is_retryable()),
    };
    Ok(Shown::Items(Items::from([
        ("state", Item::Text(state.into())),
        ("value", value),
        ("retryable", Item::Flag(retryable)),
    ])))
}
