//! One node holds the only copy of some writes, and is cut off for longer than the grace period.
//!
//! The other nodes are never restarted. They purge a `strong` bucket meanwhile, which shows that
//! nothing but the absent node delays purging.

use super::*;
use annulet::admin::MemberChanges;
use annulet_tests::cluster::relay::Passage;

const HOLDER: usize = 3;
const KEYS: usize = 40;

struct Fixture {
    cluster: Cluster,
    admin: Client,
    buckets: [Bucket; 2],
    witness: Bucket,
}

impl Fixture {
    async fn start(limits: &str) -> Self {
        let mut options = Options {
            limits: format!("{LIMITS}\n{limits}"),
            relays: true,
            ..Options::servers(4)
        };
        options
            .places
            .iter_mut()
            .for_each(|place| place.capacity = Some(100));
        let cluster = Cluster::start_with(options).await;
        let admin = cluster.admin().await;
        let buckets = [
            create(&admin, "lww", Mode::Lww).await,
            create(&admin, "siblings", Mode::Siblings).await,
        ];
        let witness = create(&admin, "witness", Mode::Strong).await;
        for bucket in &buckets {
            put(bucket, 0..KEYS, &write_at(Level::All)).await;
        }
        Self {
            cluster,
            admin,
            buckets,
            witness,
        }
    }

    /// Keys of which the holder is, or is not, a replica.
    fn keys(&self, bucket: &Bucket, on_holder: bool) -> impl Iterator<Item = String> {
        let view = self.admin.view();
        let all = (0..).map(|number| format!("held{number}"));
        all.filter(move |key| replicas(&view, bucket, key).contains(&HOLDER) == on_holder)
    }

    fn set_others(&self, passage: Passage, signal: &str) {
        for node in 0..HOLDER {
            self.cluster.relay(node).set(passage);
            self.cluster.signal(node, signal);
        }
    }

    /// Writes while only the holder is reachable, and then stops the holder.
    async fn write_to_holder(&mut self, level: Level, on_holder: bool) -> Vec<(Bucket, String)> {
        let mut written = Vec::new();
        for bucket in &self.buckets {
            let keys = self.keys(bucket, on_holder).take(KEYS);
            written.extend(keys.map(|key| (bucket.clone(), key)));
        }
        let write = async {
            let client = self.cluster.client().await;
            self.set_others(Passage::Refused, "STOP");
            for (bucket, key) in &written {
                let bucket = client.bucket(bucket.name());
                let options = write_at(level);
                bucket.put_with(key, "held", &options).await.unwrap();
            }
        };
        // Even a closed client retries the other replicas, so it gets its own runtime to drop.
        tokio::task::block_in_place(|| tokio::runtime::Runtime::new().unwrap().block_on(write));
        assert!(self.cluster.stop(HOLDER));
        self.set_others(Passage::Open, "CONT");
        written
    }

    /// Gives the ranges something to purge, and waits until a later tombstone has been purged.
    async fn outlast_grace(&self) {
        let key = self.keys(&self.witness, false).next().unwrap();
        until("a quorum", async || {
            self.witness.put(&key, "v").await.is_ok()
        })
        .await;
        for bucket in &self.buckets {
            put(bucket, 0..DEAD, &expiring(Duration::from_millis(1))).await;
        }
        // Two grace periods, so that the other buckets have had time for a whole round.
        self.witness
            .put_with(&key, "v", &expiring(GRACE))
            .await
            .unwrap();
        let number = self.admin.view().bucket_named("witness").unwrap().number;
        for keys in [1, 0] {
            until_within(
                PURGE_TIMEOUT,
                "the witness is stored, then purged",
                async || {
                    let shares = wire::repair_report(&self.cluster, 0).await.buckets;
                    shares
                        .iter()
                        .any(|share| (share.bucket, share.keys) == (number, keys))
                },
            )
            .await;
        }
        until_purged(&self.cluster, 1).await;
    }

    async fn check(mut self, written: Vec<(Bucket, String)>) {
        self.outlast_grace().await;
        let delays = wire::repair_report(&self.cluster, 0).await.purge_delays;
        for (bucket, key) in &written {
            assert_eq!(
                bucket.get(key).await.unwrap(),
                None,
                "only the holder has {key}"
            );
        }
        self.cluster.restart(HOLDER).await;
        for (bucket, key) in &written {
            until(
                &format!("{key} of {} is readable", bucket.name()),
                async || {
                    let found = bucket.get_with(key, &read_at(Level::All)).await;
                    matches!(found, Ok(Some(entry)) if entry.value == "held")
                },
            )
            .await;
        }
        let expected = (
            PurgeDelayCause::MemberUnreachable,
            Some(self.admin.view().members[HOLDER].id),
        );
        let named = delays
            .iter()
            .filter(|delay| (delay.cause, delay.node) == expected);
        assert_eq!(named.count(), self.buckets.len(), "{delays:?}");
        until_purged(&self.cluster, DEAD).await;
        let quarantined = wire::metric_of(&self.cluster, HOLDER, "annulet_hints_aside").await;
        assert_eq!(quarantined as u64, 0);
    }
}

/// Enough dead keys for nearly every range.
const DEAD: usize = 1_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_writes_at_available_survive_a_fallback_down_past_the_grace() {
    let mut fixture = Fixture::start("").await;
    let written = fixture.write_to_holder(Level::Available, false).await;
    fixture.check(written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_tier_writes_at_one_survive_a_former_replica_down_past_the_grace() {
    let mut fixture = Fixture::start("hint_bytes = 0").await;
    let written = fixture.write_to_holder(Level::One, true).await;
    let admin = &fixture.admin;
    let holder = fixture.admin.view().members[HOLDER].id;
    // A partition cannot move while the only replica of one of its buckets is down.
    until("the deletion", async || {
        admin.delete_bucket("single").await.is_ok()
    })
    .await;
    let changes = MemberChanges {
        capacity: Some(1),
        ..MemberChanges::default()
    };
    until("the change", async || {
        admin.set_member(holder, &changes).await.is_ok()
    })
    .await;
    until_within(PURGE_TIMEOUT, "a quarter of the keys move", async || {
        let view = admin.newest_view().await.unwrap();
        let stays =
            |(bucket, key): &&(Bucket, String)| replicas(&view, bucket, key).contains(&HOLDER);
        written.iter().filter(stays).count() <= written.len() * 3 / 4
    })
    .await;
    fixture.check(written).await;
}
