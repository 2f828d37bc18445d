//! The steps for the calls that cross by name, and for text and JSON.

use super::{Done, Runner, flag, float, reading, shown, text, wait};
use crate::conformance::shown::{Item, Items, Shown};
use annulet::facade::{BucketPolicy, Committed, Field, Fields, Reply, Update};
use annulet::{Error, ErrorKind};
use serde_json::Value;
use std::time::Duration;

/// A step with `until` polls for that phase, for at least two minutes.
const POLLS_MAX: usize = 1_200;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn part(name: &'static str, item: Item) -> Done {
    Ok(Shown::Items(Items::from([(name, item)])))
}

impl Runner<'_> {
    /// Sets every field that the step has.
    pub(super) fn filled<T: Fields>(&self, step: &Value) -> T {
        let mut settings = Vec::from_iter(self.fixture.settings());
        settings.push(("run".into(), "rust".into()));
        let expand = |text: String| {
            let replace = |text: String, (name, value): &(_, String)| {
                text.replace(&format!("{{{name}}}"), value)
            };
            settings.iter().fold(text, replace)
        };
        let string = |written: &Value| expand(written.as_str().unwrap_or_default().into());
        let mut filled = T::default();
        for (name, written) in step.as_object().expect("a step is an object") {
            let list = || written.as_array().expect("a list").iter();
            match filled.field(name) {
                Ok(Field::Key(field)) => *field = Some(self.key(step, written)),
                Ok(Field::Value(field) | Field::Binary(field)) => *field = self.stored(step, name),
                Ok(Field::Text(field) | Field::Credential(field)) => {
                    *field = self.resolve_text(step, name).map(expand);
                }
                Ok(Field::Texts(field)) => *field = Some(list().map(string).collect()),
                Ok(Field::Pairs(field)) => {
                    let pair = |pair: &Value| (string(&pair[0]), string(&pair[1]));
                    *field = Some(list().map(pair).collect());
                }
                Ok(Field::Path(field)) => *field = Some(self.fixture.profile(&string(written))),
                Ok(Field::Duration(field) | Field::Time(field) | Field::Size(field)) => {
                    *field = float(step, name);
                }
                Ok(Field::Integer(field) | Field::Amount(field)) => *field = written.as_i64(),
                Ok(Field::Flag(field)) => *field = flag(step, name),
                Ok(Field::OptionalFlag(field)) => *field = written.as_bool(),
                // It is for the runner.
                Err(_) => {}
            }
        }
        filled
    }

    /// Makes a call of the step's bucket.
    pub(super) fn call(&mut self, name: &str, step: &Value) -> Done {
        let reply = wait(self.bucket(step)?.call(name.into(), self.filled(step)))?;
        self.reply(step, reply)
    }

    /// Runs the steps that follow a call, if it has any, and shows the result.
    pub(super) fn reply(&mut self, step: &Value, reply: Reply) -> Done {
        Ok(match reply {
            Reply::Nothing => Shown::None,
            Reply::Flag(flag) => flag.into(),
            Reply::Deleted(count) => part("deleted", Item::Number(count))?,
            Reply::Integer(value) => part("count", Item::Text(value.to_string()))?,
            Reply::Count(count) => Shown::Items(Items::from([
                ("count", Item::Text(count.value.to_string())),
                (
                    "expires_at_ms",
                    count.expires_at_ms.map_or(Item::None, Item::Number),
                ),
            ])),
            Reply::Written(written) => written.into(),
            Reply::Touched(written) => written.into(),
            Reply::Resolved(resolved) => resolved.into(),
            Reply::Merging(merging) => {
                let join = text(step, "join").unwrap_or_default().as_bytes();
                let merged = merging.unmerged().map(|values| values.join(join).into());
                merging.finish(merged)?.into()
            }
            Reply::Update(steps) => update(&steps, step)?,
            Reply::Lock(lock) => {
                let is_highest = self.locks.values().all(|one| one.token() < lock.token());
                self.locks.insert(self.name(step, "lock"), lock);
                part("highest_token", Item::Flag(is_highest))?
            }
            Reply::Policy(policy) => self.policy(step, policy),
            Reply::Policies(policies) => {
                let name = self.name(&step["lists"], "name");
                let found = policies.into_iter().find(|bucket| bucket.name == name);
                let unlisted = || Error::new(ErrorKind::Internal, "it is not listed");
                self.policy(&step["lists"], found.ok_or_else(unlisted)?)
            }
            Reply::MoveStatus(status) => status.into(),
        })
    }

    /// A bucket's policy, under the name that the case uses.
    fn policy(&self, step: &Value, bucket: BucketPolicy) -> Shown {
        assert_eq!(bucket.name, self.name(step, "name"));
        let name = text(step, "name").unwrap_or_default().to_owned();
        BucketPolicy { name, ..bucket }.into()
    }

    pub(super) fn move_status(&mut self, step: &Value) -> Done {
        let client = self.client(step)?;
        let fetch = || wait(client.call(self.name(step, "do"), self.filled(step)));
        let mut reply = fetch()?;
        for _ in 0..POLLS_MAX {
            if let Reply::MoveStatus(status) = &reply
                && text(step, "until").is_none_or(|phase| phase == status.phase.as_str())
            {
                break;
            }
            wait(async {
                tokio::time::sleep(POLL_INTERVAL).await;
                Ok(())
            })?;
            reply = fetch()?;
        }
        self.reply(step, reply)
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

/// Appends to a value, or removes it.
fn update(update: &Update, step: &Value) -> Done {
    loop {
        let found = wait(update.value())?;
        let found = found.map(|entry| entry.value).unwrap_or_default();
        let next = text(step, "append").map(|more| [&found[..], more.as_bytes()].concat().into());
        if let Committed::Done(written) = wait(update.commit(next))? {
            return Ok(written.into());
        }
    }
}
