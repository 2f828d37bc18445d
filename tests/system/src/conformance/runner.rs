//! Runs the cases through the façade that all bindings wrap.

mod caching;
mod calls;

use super::shown::{Item, Items, Shown, bytes, expect, short};
use super::{Fixture, cases};
use annulet::facade::{self, Bucket, Client, ConnectOptions, ReadOptions};
use annulet::facade::{Request, Session, WriteOptions};
use annulet::{Error, ErrorKind, Result, ScanEntry};
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;

/// A step whose result differs from its case's expectation.
#[derive(Debug)]
pub struct Failed {
    /// The case's name.
    pub case: String,
    /// The step and its result.
    pub why: String,
}

/// Runs all cases and returns the failures.
pub fn run(fixture: &Fixture) -> Vec<Failed> {
    let mut runner = Runner {
        fixture,
        main: None,
        clients: BTreeMap::new(),
        sessions: BTreeMap::new(),
        locks: BTreeMap::new(),
        caches: BTreeMap::new(),
        watches: BTreeMap::new(),
        saved: BTreeMap::new(),
        case: 0,
    };
    let mut failed = Vec::new();
    for (number, case) in cases().into_iter().enumerate() {
        runner.case = number;
        runner.clients.clear();
        runner.sessions.clear();
        runner.locks.clear();
        runner.caches.clear();
        runner.watches.clear();
        runner.saved.clear();
        let steps = case["steps"].as_array().expect("a list of steps");
        for step in steps {
            if let Err(why) = runner.step(step) {
                let case = case["name"].as_str().unwrap_or_default().to_owned();
                let why = format!("{}: {why}", short(step));
                failed.push(Failed { case, why });
                break;
            }
        }
    }
    failed
}

struct Runner<'a> {
    fixture: &'a Fixture,
    /// The client of steps that name none.
    main: Option<Client>,
    clients: BTreeMap<String, Client>,
    sessions: BTreeMap<String, Session>,
    locks: BTreeMap<String, facade::Lock>,
    caches: BTreeMap<String, Bucket>,
    /// Each with the number of its latest event.
    watches: BTreeMap<String, (facade::Watch, u64)>,
    saved: BTreeMap<String, Item>,
    case: usize,
}

/// The result of a step.
type Done = Result<Shown>;

fn wait<T: Send + 'static>(
    operation: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    facade::wait(operation, || true).expect("the wait is not interrupted")
}

fn shown<T: Into<Shown> + Send + 'static>(
    operation: impl Future<Output = Result<T>> + Send + 'static,
) -> Done {
    Ok(wait(operation)?.into())
}

impl Runner<'_> {
    fn step(&mut self, step: &Value) -> std::result::Result<(), String> {
        if let Some(steps) = step["steps"].as_array() {
            let times = step["times"].as_u64().expect("how many times");
            let mut steps = (0..times).flat_map(|_| steps);
            return steps.try_for_each(|step| self.step(step));
        }
        let shown = self.act(step).unwrap_or_else(Shown::from);
        let expected = match (step.get("fails"), step.get("gives"), step.get("each")) {
            (Some(_), ..) => Some(step),
            (None, Some(gives), _) => Some(gives),
            (None, None, each) => each,
        };
        match (expected, &shown) {
            (Some(expected), shown) => expect(expected, shown, &self.saved)?,
            (None, Shown::Failed(_)) => return Err(format!("got {}", short(&shown))),
            (None, Shown::Each(all)) if all.iter().any(|one| matches!(one, Shown::Failed(_))) => {
                return Err(format!("a part failed in {}", short(&shown)));
            }
            (None, _) => {}
        }
        let Some(save) = step.get("save").and_then(Value::as_object) else {
            return Ok(());
        };
        let (Shown::Items(items) | Shown::Failed(items)) = shown else {
            return Err(format!("nothing to save in {}", short(&shown)));
        };
        for (item, name) in save {
            let found = items.get(item.as_str()).cloned();
            let found = found.ok_or_else(|| format!("no `{item}` to save"))?;
            let name = name.as_str().unwrap_or_default();
            self.saved.insert(name.to_owned(), found);
        }
        Ok(())
    }

    fn act(&mut self, step: &Value) -> Done {
        match text(step, "do").unwrap_or_default() {
            "connect" => self.connect(step),
            "default_bucket" => {
                let name = Item::Text(self.client(step)?.default_bucket());
                Ok(Shown::Items(Items::from([("name", name)])))
            }
            "close" => shown(self.client(step)?.close()),
            "session" => {
                let session = self.client(step)?.session()?;
                self.keep_session(step, session)
            }
            "session_from" => {
                let token = self.stored(step, "token").unwrap_or_default();
                let session = self.client(step)?.session_from(&token)?;
                self.keep_session(step, session)
            }
            "session_to_bytes" => {
                let name = text(step, "session").unwrap_or_default();
                let token = wait(self.sessions[name].to_bytes())?;
                Ok(Shown::Items(Items::from([("token", Item::Bytes(token))])))
            }
            "counter_total" | "counter_add" | "set_elements" | "set_of" => self.merge(step),
            "statistics" => Ok(self.client(step)?.statistics()?.into()),
            "signal" => {
                let server = match text(step, "server") {
                    Some("doomed") => &self.fixture.doomed,
                    _ => &self.fixture.lonely,
                };
                server.signal(0, text(step, "signal").unwrap_or_default());
                Ok(Shown::None)
            }
            call @ ("create_bucket"
            | "set_bucket"
            | "delete_bucket"
            | "buckets"
            | "move_bucket"
            | "cancel_bucket_move"
            | "erase_deleted_buckets") => {
                let reply = wait(self.client(step)?.call(call.into(), self.filled(step)))?;
                self.reply(step, reply)
            }
            "bucket_move_status" | "erasure_status" => self.move_status(step),
            "scan" => self.scan(step),
            "multi_get" | "multi_put" | "multi_delete" => self.multi(step),
            "get" => shown(
                self.bucket(step)?
                    .get(self.key(step, &step["key"]), reading(step)),
            ),
            "put" => {
                let key = self.key(step, &step["key"]);
                let value = self.stored(step, "value").unwrap_or_default();
                shown(self.bucket(step)?.put(key, value, self.writing(step)))
            }
            "get_merged" => self.call("begin_merge", step),
            "update" => self.call("begin_update", step),
            "is_held" => Ok(self.locks[&self.name(step, "lock")].is_held().into()),
            "release" => shown(self.locks[&self.name(step, "lock")].release()),
            "put_json" | "get_text" | "get_json" => self.encoded(step),
            "get_or_compute" => self.fill(step),
            "cached" => self.cached(step),
            "watch" | "next" | "close_watch" => self.watch(step),
            call => self.call(call, step),
        }
    }

    fn connect(&mut self, step: &Value) -> Done {
        let client = wait(Client::connect(self.filled(step)))?;
        let name = text(step, "client").unwrap_or_default().to_owned();
        self.clients.insert(name, client);
        Ok(Shown::None)
    }

    fn keep_session(&mut self, step: &Value, session: Session) -> Done {
        let name = text(step, "session").unwrap_or_default().to_owned();
        self.sessions.insert(name, session);
        Ok(Shown::None)
    }

    fn client(&mut self, step: &Value) -> Result<Client> {
        if let Some(name) = text(step, "client") {
            return Ok(self.clients[name].clone());
        }
        if let Some(client) = &self.main {
            return Ok(client.clone());
        }
        let options = ConnectOptions {
            profile: Some(self.fixture.profile("main")),
            ..ConnectOptions::default()
        };
        let client = wait(Client::connect(options))?;
        Ok(self.main.insert(client).clone())
    }

    fn bucket(&mut self, step: &Value) -> Result<Bucket> {
        if let Some(cache) = text(step, "through") {
            return Ok(self.caches[cache].clone());
        }
        let name = self.name(step, "bucket");
        match text(step, "session") {
            Some(session) => self.sessions[session].bucket(&name),
            None => self.client(step)?.bucket(&name),
        }
    }

    /// A name that differs from language to language.
    fn name(&self, step: &Value, field: &str) -> String {
        let name = text(step, field).unwrap_or_default();
        name.replace("{run}", "rust")
    }

    /// A key of this case.
    fn key(&self, step: &Value, written: &Value) -> Bytes {
        let key = bytes(written).unwrap_or_default();
        if flag(step, "exact") {
            key
        } else {
            [self.prefix().as_bytes(), &key].concat().into()
        }
    }

    fn prefix(&self) -> String {
        format!("rust/{}/", self.case)
    }

    fn keys(&self, step: &Value) -> Vec<Bytes> {
        let keys = step["keys"].as_array().map_or(&[][..], Vec::as_slice);
        keys.iter().map(|key| self.key(step, key)).collect()
    }

    fn entries(&self, step: &Value) -> Vec<(Bytes, Bytes)> {
        let entry = |key: &Value, value: &Value| {
            let value = bytes(value).unwrap_or_default();
            (self.key(step, key), value)
        };
        let entries = &step["entries"];
        if let Some(end) = entries["numbers"].as_u64() {
            let numbers = (0..end).map(|number| Value::from(number.to_string()));
            return numbers.map(|number| entry(&number, &number)).collect();
        }
        let entries = entries.as_array().map_or(&[][..], Vec::as_slice);
        let pairs = entries.iter().map(|pair| entry(&pair[0], &pair[1]));
        pairs.collect()
    }

    /// The saved item that the field refers to with `$name`, or else the field's own text.
    fn resolve(&self, step: &Value, field: &str) -> Option<Item> {
        let text = text(step, field)?;
        match text.strip_prefix('$') {
            Some(name) => Some(self.saved[name].clone()),
            None => Some(Item::Text(text.to_owned())),
        }
    }

    fn resolve_text(&self, step: &Value, field: &str) -> Option<String> {
        match self.resolve(step, field)? {
            Item::Text(text) => Some(text),
            other => panic!("{field} is {other:?}"),
        }
    }

    fn resolve_bytes(&self, step: &Value, field: &str) -> Option<Bytes> {
        match self.resolve(step, field)? {
            Item::Bytes(bytes) => Some(bytes),
            Item::Text(text) => Some(text.into()),
            other => panic!("{field} is {other:?}"),
        }
    }

    /// A value or a token, or the one that an earlier step has saved.
    fn stored(&self, step: &Value, field: &str) -> Option<Bytes> {
        match step.get(field)? {
            Value::String(_) => self.resolve_bytes(step, field),
            written => bytes(written),
        }
    }

    /// Runs a counter or set function, which needs no node.
    fn merge(&self, step: &Value) -> Done {
        let value = self.stored(step, "value");
        let value = value.as_deref();
        let part = match text(step, "do").unwrap_or_default() {
            "counter_total" => {
                let total = facade::counter_total(value)?;
                ("total", Item::Number(total.unsigned_abs()))
            }
            "counter_add" => {
                let amount = step["amount"].as_i64().unwrap_or_default();
                ("value", Item::Bytes(facade::counter_add(value, amount)?))
            }
            "set_elements" => ("elements", Item::Set(facade::set_elements(value)?)),
            _ => {
                let elements = elements(&step["elements"]);
                ("value", Item::Bytes(facade::set_of(elements)?))
            }
        };
        Ok(Shown::Items(Items::from([part])))
    }

    fn writing<'a>(&self, step: &'a Value) -> WriteOptions<'a> {
        WriteOptions {
            level: text(step, "level"),
            timeout_ms: float(step, "timeout_ms"),
            ttl_ms: float(step, "ttl_ms"),
            expires_at_ms: float(step, "expires_at_ms"),
            keep_ttl: flag(step, "keep_ttl"),
            context: self.resolve_bytes(step, "context"),
        }
    }

    fn multi(&mut self, step: &Value) -> Done {
        let bucket = self.bucket(step)?;
        match text(step, "do").unwrap_or_default() {
            "multi_get" => {
                shown(bucket.multi_get::<annulet::Entry>(self.keys(step), reading(step)))
            }
            "multi_put" => shown(bucket.multi_put(self.entries(step), self.writing(step))),
            _ => shown(bucket.multi_delete(self.keys(step), self.writing(step))),
        }
    }

    fn scan(&mut self, step: &Value) -> Done {
        let bucket = self.bucket(step)?;
        let scan = bucket.scan(Request {
            keys_only: !flag(step, "values"),
            ..self.filled(step)
        })?;
        let pages = step["pages"].as_u64().unwrap_or(u64::MAX);
        let mut found = Vec::new();
        let mut cursor = Item::None;
        for seen in 0..pages {
            let next = wait(scan.next_page(seen))?;
            let page = std::sync::Arc::unwrap_or_clone(next.page.unwrap_or_default());
            found.extend(page.entries);
            cursor = page.cursor.map_or(Item::None, Item::Text);
            if next.is_last {
                break;
            }
        }
        let wrong = |why: String| Error::new(ErrorKind::Internal, why);
        if let Some(count) = step["count"].as_u64()
            && found.len() as u64 != count
        {
            return Err(wrong(format!("{} keys", found.len())));
        }
        if !flag(step, "ordered") {
            found.sort_by(|one, other| one.key.cmp(&other.key));
        }
        let keys: Vec<_> = found.iter().map(|entry| entry.key.clone()).collect();
        if step["keys"].is_array() && keys != self.keys(step) {
            return Err(wrong(format!("keys {keys:?}")));
        }
        let is_unmerged = |entry: &&ScanEntry| entry.value.is_some() && !entry.is_merged;
        let unmerged = found.iter().filter(is_unmerged).count();
        let values = found.into_iter().map(|entry| (entry.key, entry.value));
        let values: Vec<_> = values
            .filter_map(|(key, value)| Some((key, value?)))
            .collect();
        if step["entries"].is_array() && values != self.entries(step) {
            return Err(wrong(format!("entries {values:?}")));
        }
        Ok(Shown::Items(Items::from([
            ("cursor", cursor),
            ("unmerged", Item::Number(unmerged as u64)),
        ])))
    }
}

fn reading(step: &Value) -> ReadOptions<'_> {
    ReadOptions {
        level: text(step, "level"),
        timeout_ms: float(step, "timeout_ms"),
        stale: flag(step, "stale"),
    }
}

/// The elements of a set in a case: an explicit list, or all numbers below a bound.
fn elements(written: &Value) -> Vec<Bytes> {
    if let Some(end) = written["numbers"].as_u64() {
        return (0..end).map(|number| number.to_string().into()).collect();
    }
    let elements = written.as_array().expect("a list of elements");
    elements.iter().filter_map(bytes).collect()
}

fn text<'a>(step: &'a Value, field: &str) -> Option<&'a str> {
    step.get(field).and_then(Value::as_str)
}

fn flag(step: &Value, field: &str) -> bool {
    step.get(field) == Some(&Value::Bool(true))
}

fn float(step: &Value, field: &str) -> Option<f64> {
    match step.get(field)? {
        Value::String(text) if text == "infinite" => Some(f64::INFINITY),
        number => number.as_f64(),
    }
}
