//! The workload of `annulet check`: clients get, put, delete and compare-and-set a few shared keys.
//!
//! Operations come in short bursts. A short history can then span node restarts and rebalances, and
//! still have concurrent operations. Bursts are aligned to the machine's monotonic clock, so they
//! coincide in all processes that share keys.

use crate::args::{Common, Target};
use crate::clock;
use crate::connect::{self, Session};
use crate::failure::Failure;
use crate::signals::StopSignals;
use annulet::{Bucket, ErrorKind, Outcome as Applied, ReadOptions, Ttl, WriteOptions};
use annulet_history::{Answer, Condition, Op, Operation, Outcome};
use bytes::Bytes;
use futures_util::future::join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The parameters of a workload.
#[derive(Clone, Debug)]
pub(super) struct Load {
    /// The key prefix, which separates this run from others.
    pub(super) name: String,
    pub(super) lasts: Duration,
    pub(super) clients: u64,
    pub(super) keys: u64,
    pub(super) operations: u64,
    pub(super) seed: u64,
}

/// The state that all clients share.
struct Shared {
    began_ns: u64,
    load: Load,
    begun: AtomicU64,
}

impl Load {
    /// Opens one session per client.
    pub(super) async fn connect(
        &self,
        common: &Common,
        target: &Target,
    ) -> Result<Vec<Session>, Failure> {
        let mut sessions = Vec::new();
        for _ in 0..self.clients {
            sessions.push(connect::session(common, target).await?);
        }
        Ok(sessions)
    }

    /// Returns the history, sorted by start time, and the signal that interrupted the run, if any.
    pub(super) async fn run(
        self,
        sessions: &[Session],
        signals: &mut StopSignals,
    ) -> (Vec<Operation>, Option<&'static str>) {
        let shared = Arc::new(Shared {
            began_ns: clock::monotonic_ns(),
            load: self,
            begun: AtomicU64::new(0),
        });
        let mut workers: Vec<_> = sessions
            .iter()
            .enumerate()
            .map(|(index, session)| Worker::new(index as u64, session, Arc::clone(&shared)))
            .collect();
        let each = workers.iter_mut().map(Worker::work);
        let mut stopped = tokio::select! {
            signal = signals.next() => Some(signal),
            _ = join_all(each) => None,
        };
        let has_begun = workers.iter().any(|worker| !worker.history.is_empty());
        // Clean up only after all workers have stopped, or a late write could leave a value behind.
        if has_begun && let Some(worker) = workers.first_mut() {
            tokio::select! {
                signal = signals.next() => stopped = Some(signal),
                () = worker.clean_up() => {}
            }
        }
        join_all(sessions.iter().map(|session| session.client.close())).await;
        let each = workers.into_iter().map(|worker| worker.history);
        let mut history: Vec<_> = each.flatten().collect();
        history.sort_by_key(|operation| operation.start_ns);
        (history, stopped)
    }
}

/// The minimum average number of operations per client in a burst, so that they overlap.
const BURST_EACH: u64 = 8;

impl Load {
    /// The earliest start of operation `number`. Bursts start at multiples of a fixed gap, and the
    /// last one starts before the run ends.
    fn begins_ns(&self, began_ns: u64, number: u64) -> u64 {
        let bursts = self.operations / (self.clients * BURST_EACH);
        if bursts < 2 {
            return began_ns;
        }
        let gap_ns = (self.lasts_ns() / bursts).max(1);
        let burst = number * bursts / self.operations;
        (began_ns / gap_ns + 1 + burst).saturating_mul(gap_ns)
    }

    fn lasts_ns(&self) -> u64 {
        u64::try_from(self.lasts.as_nanos()).unwrap_or(u64::MAX)
    }
}

impl Shared {
    fn key(&self, number: u64) -> Bytes {
        format!("{}/{number}", self.load.name).into()
    }
}

/// One client.
struct Worker {
    process: u64,
    bucket: Bucket,
    reading: ReadOptions,
    writing: WriteOptions,
    shared: Arc<Shared>,
    random: ChaCha8Rng,
    /// The last version seen of each key; `None` if the key was absent.
    seen: HashMap<Bytes, Option<String>>,
    written: u64,
    history: Vec<Operation>,
}

impl Worker {
    fn new(index: u64, session: &Session, shared: Arc<Shared>) -> Self {
        let seed = shared.load.seed.wrapping_add(index);
        let random = ChaCha8Rng::seed_from_u64(seed);
        Self {
            // Unique across processes, whose histories may be merged.
            process: u64::from(std::process::id()) * PROCESSES_MAX + index,
            bucket: session.bucket.clone(),
            reading: session.reading(),
            // The checker does not model expiry.
            writing: session.writing(Some(Ttl::Never)),
            shared,
            random,
            seen: HashMap::new(),
            written: 0,
            history: Vec::new(),
        }
    }

    async fn work(&mut self) {
        let shared = Arc::clone(&self.shared);
        let load = &shared.load;
        let ends_ns = shared.began_ns.saturating_add(load.lasts_ns());
        while clock::monotonic_ns() < ends_ns {
            let number = shared.begun.fetch_add(1, Ordering::Relaxed);
            if number >= load.operations {
                break;
            }
            let begins_ns = load.begins_ns(shared.began_ns, number);
            let wait_ns = begins_ns.saturating_sub(clock::monotonic_ns());
            if wait_ns > 0 {
                tokio::time::sleep(Duration::from_nanos(wait_ns)).await;
            }
            let key = shared.key(self.random.random_range(0..load.keys));
            let op = self.draw(&key);
            self.record(key, op).await;
        }
    }

    /// Deletes the keys on a best-effort basis.
    async fn clean_up(&mut self) {
        for number in 0..self.shared.load.keys {
            let key = self.shared.key(number);
            self.record(key, Op::Delete).await;
        }
    }

    async fn record(&mut self, key: Bytes, op: Op) {
        let at = self.history.len();
        // Recorded before the call, because a cancelled write may still take effect.
        self.history.push(Operation {
            process: self.process,
            key: key.clone(),
            op: op.clone(),
            start_ns: clock::monotonic_ns(),
            end_ns: None,
            outcome: Outcome::Unknown,
        });
        let outcome = self.call(&key, &op).await;
        let end_ns = (outcome != Outcome::Unknown).then(clock::monotonic_ns);
        let operation = &mut self.history[at];
        operation.end_ns = end_ns;
        operation.outcome = outcome;
    }

    fn draw(&mut self, key: &Bytes) -> Op {
        let condition = match self.seen.get(key) {
            Some(Some(version)) => Condition::Version(version.clone()),
            Some(None) | None => Condition::Absent,
        };
        match self.random.random_range(0..20) {
            0..=7 => Op::Get,
            8..=10 => Op::Put {
                value: self.value(),
            },
            11 => Op::Delete,
            12 => Op::Cas {
                condition: Condition::Absent,
                value: Some(self.value()),
            },
            13 if condition != Condition::Absent => Op::Cas {
                condition,
                value: None,
            },
            _ => Op::Cas {
                condition,
                value: Some(self.value()),
            },
        }
    }

    /// A value that no other write uses.
    fn value(&mut self) -> Bytes {
        self.written += 1;
        format!("{}/{}", self.process, self.written).into()
    }

    async fn call(&mut self, key: &Bytes, op: &Op) -> Outcome {
        let bucket = &self.bucket;
        let options = &self.writing;
        let written = match op {
            Op::Get => return self.get(key).await,
            Op::Put { value } => bucket.put_with(key, value.clone(), options).await,
            Op::Delete => bucket.delete_with(key, options).await,
            Op::Cas {
                condition: Condition::Absent,
                value,
            } => {
                let value = value.clone().unwrap_or_default();
                bucket.put_if_absent_with(key, value, options).await
            }
            Op::Cas {
                condition: Condition::Version(version),
                value: Some(value),
            } => {
                let value = value.clone();
                bucket
                    .put_if_version_with(key, value, version, options)
                    .await
            }
            Op::Cas {
                condition: Condition::Version(version),
                value: None,
            } => bucket.delete_if_version_with(key, version, options).await,
        };
        match written {
            Ok(written) => {
                let has_value = !matches!(op, Op::Delete | Op::Cas { value: None, .. });
                let version = Some(written.version);
                self.seen
                    .insert(key.clone(), version.clone().filter(|_| has_value));
                Outcome::Ok(Answer::Written { version })
            }
            Err(error) if error.kind() == ErrorKind::Conflict => {
                self.seen.remove(key);
                Outcome::Ok(Answer::NotHeld)
            }
            Err(error) => match error.outcome() {
                Some(Applied::NotApplied) => Outcome::NotApplied,
                Some(Applied::Unknown) | None => Outcome::Unknown,
            },
        }
    }

    async fn get(&mut self, key: &Bytes) -> Outcome {
        match self.bucket.get_with(key, &self.reading).await {
            Ok(Some(entry)) => {
                let version = Some(entry.version);
                self.seen.insert(key.clone(), version.clone());
                let value = entry.value;
                Outcome::Ok(Answer::Found { value, version })
            }
            Ok(None) => {
                self.seen.insert(key.clone(), None);
                Outcome::Ok(Answer::Absent)
            }
            // A failed read observes nothing and changes nothing.
            Err(_) => Outcome::NotApplied,
        }
    }
}

/// Exceeds the maximum of `--clients`.
const PROCESSES_MAX: u64 = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_start_in_bursts_aligned_across_clients_and_processes() {
        let load = Load {
            name: "load".into(),
            lasts: Duration::from_mins(1),
            clients: 4,
            keys: 4,
            operations: 20_000,
            seed: 1,
        };
        let check = |load: &Load, began_ms: u64, number: u64, begins_ms: u64| {
            let begins_ns = load.begins_ns(began_ms * 1_000_000, number);
            assert_eq!(begins_ns / 1_000_000, begins_ms, "{number}");
        };
        // Eight operations per client, every 96 ms.
        check(&load, 5_000, 0, 5_088);
        check(&load, 5_000, 31, 5_088);
        check(&load, 5_000, 32, 5_184);
        check(&load, 5_000, 19_999, 64_992);
        // A process that starts slightly later joins the same bursts.
        check(&load, 5_100, 0, 5_184);
        let few = Load {
            operations: 200,
            ..load
        };
        check(&few, 5_000, 33, 10_000);
        check(&few, 5_000, 34, 20_000);
        check(&few, 5_000, 199, 60_000);
        let fewer = Load {
            operations: 3,
            ..few
        };
        check(&fewer, 5_000, 2, 5_000);
    }
}
