//! Counters of one client.

use annulet_coordinator::client::Counts;
use std::sync::atomic::{AtomicU64, Ordering};

/// Declares each counter once, as an internal atomic and as a field of `Statistics`.
macro_rules! counters {
    ($( $(#[$meta:meta])* $name:ident ),+ $(,)?) => {
        /// Counters of a client's activity since it was created.
        ///
        /// ```
        #[doc = connected!()]
        /// let profiles = client.bucket("default");
        /// let before = client.statistics();
        /// profiles.put("user:statistics", "Ada").await?;
        /// profiles.get("user:statistics").await?;
        /// let after = client.statistics();
        /// assert_eq!((after.writes - before.writes, after.reads - before.reads), (1, 1));
        /// # Ok(()) }
        /// ```
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
        #[non_exhaustive]
        pub struct Statistics {
            $( $(#[$meta])* pub $name: u64, )+
            /// Reads and Paxos prepares that also went to another replica, as the first was slow.
            pub hedges: u64,
            /// Probes sent to measure replicas that reads do not otherwise contact.
            pub trials: u64,
            /// Hints stored on fallback nodes for unreachable replicas.
            pub hints: u64,
            /// Session reads that contacted more replicas than their level requires.
            pub widened: u64,
        }

        impl Statistics {
            /// All counters as pairs of name and value, for logging or export.
            ///
            /// ```
            #[doc = connected!()]
            /// for (name, count) in client.statistics().by_name() {
            ///     println!("annulet_client_{name}_total {count}");
            /// }
            /// # Ok(()) }
            /// ```
            pub fn by_name(&self) -> Vec<(&'static str, u64)> {
                vec![
                    $( (stringify!($name), self.$name), )+
                    ("hedges", self.hedges),
                    ("trials", self.trials),
                    ("hints", self.hints),
                    ("widened", self.widened),
                ]
            }
        }

        #[derive(Debug, Default)]
        pub(crate) struct Counters { $( pub(crate) $name: AtomicU64 ),+ }

        impl Counters {
            /// A snapshot of these counters together with the coordinator's.
            pub(crate) fn read(&self, core: Counts) -> Statistics {
                let Counts {
                    hedges,
                    trials,
                    hints,
                    widened,
                } = core;
                Statistics {
                    $( $name: self.$name.load(Ordering::Relaxed), )+
                    hedges,
                    trials,
                    hints,
                    widened,
                }
            }
        }
    };
}

counters! {
    /// Gets and existence checks.
    reads,
    /// Puts, deletes and touches.
    writes,
    /// Scan requests, each for one part of a token range.
    scans,
    /// Operations that failed.
    errors,
    /// Operations at `local_quorum` that used another region, because of the option `failover`.
    failovers,
    /// Messages sent to nodes, one per operation and replica.
    messages,
    /// Read repair messages.
    repairs,
    /// Network requests, each of which carries one or more messages.
    requests,
    /// Messages that got no response.
    unanswered,
    /// Messages whose responses were no longer awaited, because enough other replicas had responded
    /// or the call was cancelled.
    cancelled,
    /// Connections opened.
    connections,
    /// Connections opened by resuming an earlier TLS session.
    connections_resumed,
    /// Connections closed because they were idle or exceeded the limit.
    connections_closed,
    /// Views fetched.
    views,
    /// Gets that a near cache answered. They do not count as reads.
    near_cache_hits,
    /// Gets that a near cache could not answer. Concurrent misses of a key count as one read.
    near_cache_misses,
    /// Calls of `get_or_compute` that found a value at once.
    fill_hits,
    /// Calls of `get_or_compute` that computed a value, or waited for one.
    fill_misses,
    /// Computations that those misses started.
    fills,
}

pub(crate) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}
