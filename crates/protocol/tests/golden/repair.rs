//! The bytes of anti-entropy messages and of the repair status, pinned.

use annulet_protocol::codec::encode;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::repair::status::{
    BucketShare, FullRepair, LISTED_MAX, PurgeDelay, PurgeDelayCause, RepairLag, RepairReport,
    RepairRequest,
};
use annulet_protocol::repair::{
    Buckets, Confirm, Confirmed, FANOUT, Fetch, Fetched, FormerReplica, List, Listed, ListedKey,
    Parts, Pending, RangeId, RangeState, Ranges, RepairAnswer, RepairQuestion, States, Versions,
};
use annulet_protocol::route::Message as _;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::workers::{WorkerState, WorkerStatus};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

fn check<M: Serialize + DeserializeOwned + PartialEq + Debug>(message: M, golden: &str) {
    let bytes = encode(&message);
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, golden);
    assert_eq!(rmp_serde::from_slice::<M>(&bytes).unwrap(), message);
}

#[test]
fn questions_never_change() {
    let bucket = 1;
    let from = KeyHash(2);
    let until = KeyHash(3);
    let ranges = Ranges {
        partitions: 8,
        ranges: vec![RangeId::from((1, 5))],
    };
    check(
        RepairQuestion::Ranges(ranges),
        "81a672616e67657382aa706172746974696f6e7308a672616e67657391920105",
    );
    check(
        RepairQuestion::Parts(Parts {
            bucket,
            from,
            until,
        }),
        "81a5706172747383a66275636b657401a466726f6d02a5756e74696c03",
    );
    let list = List {
        bucket,
        from,
        until,
        after: "a".into(),
        last: "z".into(),
        digest: 4,
        recovering: false,
    };
    check(
        RepairQuestion::List(list),
        "81a46c69737486a66275636b657401a466726f6d02a5756e74696c03a56166746572c40161a46c61\
         7374c4017aa664696765737404",
    );
    let fetch = Fetch {
        keys: vec!["k".into()],
        bytes_max: 9,
        recovering: false,
    };
    check(
        RepairQuestion::Fetch(fetch),
        "81a5666574636882a46b65797391c4016ba962797465735f6d617809",
    );
}

#[test]
fn messages_about_pending_writes_never_change() {
    let ranges = Ranges {
        partitions: 8,
        ranges: vec![RangeId::from((1, 5))],
    };
    check(
        RepairQuestion::Pending(ranges),
        "81a770656e64696e6782aa706172746974696f6e7308a672616e67657391920105",
    );
    let pending = Pending {
        time_ms: 40,
        hints: vec![Some(Stamp(5)), None],
        draining: vec![(KeyHash(2), KeyHash(3))],
    };
    check(
        RepairAnswer::Pending(pending),
        "81a770656e64696e6783a774696d655f6d7328a568696e74739205c0a8647261696e696e67919202\
         03",
    );
    let states = States {
        forwarding: Vec::new(),
        time_ms: 40,
        states: Vec::new(),
        formers: vec![FormerReplica {
            node: NodeId(1),
            from: KeyHash(2),
            until: KeyHash(3),
            epoch: 4,
        }],
    };
    check(
        states,
        "83a774696d655f6d7328a673746174657390a7666f726d6572739184a46e6f646501a466726f6d02\
         a5756e74696c03a565706f636804",
    );
}

#[test]
fn confirmations_never_change() {
    let confirm = Confirm {
        bucket: 1,
        from: KeyHash(2),
        until: KeyHash(3),
        records_max: 4,
        digest: 5,
    };
    check(
        RepairQuestion::Confirm(confirm),
        "81a7636f6e6669726d85a66275636b657401a466726f6d02a5756e74696c03\
         ab7265636f7264735f6d617804a664696765737405",
    );
    let confirmed = Confirmed {
        all: false,
        fingerprints: vec![6],
    };
    check(
        RepairAnswer::Confirmed(confirmed),
        "81a9636f6e6669726d656482a3616c6cc2ac66696e6765727072696e74739106",
    );
}

#[test]
fn versions_and_the_recovery_flag_never_change() {
    check(
        RepairQuestion::Versions(Buckets { buckets: vec![1] }),
        "81a876657273696f6e7381a76275636b6574739101",
    );
    check(
        RepairAnswer::Versions(Versions { versions: vec![2] }),
        "81a876657273696f6e7381a876657273696f6e739102",
    );
    let fetch = Fetch {
        keys: Vec::new(),
        bytes_max: 9,
        recovering: true,
    };
    check(
        fetch,
        "83a46b65797390a962797465735f6d617809aa7265636f766572696e67c3",
    );
}

#[test]
fn answers_never_change() {
    let state = RangeState {
        fingerprint: Some(7),
        closed: Stamp(30),
        merged: Stamp(20),
        floor: Stamp(5),
        purging: false,
        recovering: true,
        depth: 0,
    };
    check(RangeState { depth: 9, ..state }, "95071e0a194a");
    let states = States {
        forwarding: Vec::new(),
        time_ms: 40,
        states: vec![Some(state), None],
        formers: Vec::new(),
    };
    check(
        RepairAnswer::States(states),
        "81a673746174657382a774696d655f6d7328a67374617465739295071e0a1902c0",
    );
    check(
        RepairAnswer::Fingerprints(Box::new([1; FANOUT])),
        "81ac66696e6765727072696e7473dc00200101010101010101010101010101010101010101010101\
         010101010101010101",
    );
    let key = ListedKey {
        changed: Stamp::default(),
        key: "k".into(),
        digest: 4,
        stamp: Stamp(5),
        empty: true,
    };
    let listed = Listed {
        read_bytes: 0,
        keys: vec![key],
        reached: Some("k".into()),
    };
    check(
        RepairAnswer::Listed(listed),
        "81a66c697374656482a46b6579739184a36b6579c4016ba664696765737404a57374616d7005a565\
         6d707479c3a772656163686564c4016b",
    );
    let measured = Listed {
        keys: Vec::new(),
        reached: None,
        read_bytes: 7,
    };
    check(
        RepairAnswer::Listed(measured),
        "81a66c697374656482a46b65797390aa726561645f627974657307",
    );
    let fetched = Fetched {
        count: 1,
        entries: Vec::new(),
        failed: vec!["k".into()],
    };
    check(
        RepairAnswer::Fetched(fetched),
        "81a76665746368656483a5636f756e7401a7656e747269657390a66661696c656491c4016b",
    );
}

#[test]
fn the_status_never_changes() {
    let mut report = RepairReport::default();
    report.node = NodeId(2);
    report.lags = vec![RepairLag::default()];
    report.purge_delays = vec![PurgeDelay::new(
        1,
        PurgeDelayCause::Unreachable,
        Some(NodeId(3)),
    )];
    report.buckets = vec![BucketShare::default()];
    report.full_repair = Some(FullRepair::default());
    check(
        report.clone(),
        "86a46e6f646502a46c6167739183a47065657200a66c61675f6d7300a8636f6d7061726564c2b172\
         65636f766572696e675f72616e67657300ac70757267655f64656c6179739183a66275636b657401\
         a56361757365ab756e726561636861626c65a46e6f646503a76275636b6574739184a66275636b65\
         7400a872696e675f70706200a46b65797300a5627974657300ab66756c6c5f72657061697286a66e\
         756d62657200a672616e67657300a77363616e6e656400a77265636f72647300a866696e69736865\
         64c2a66661696c656400",
    );
    let request = RepairRequest {
        cluster: ClusterId([0xc1; 16]),
        bucket: Some(1),
    };
    check(
        request,
        "82a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a66275636b657401",
    );
    assert_eq!("of tomorrow".parse(), Ok(PurgeDelayCause::Other));
    report.lags = vec![RepairLag::default(); LISTED_MAX + 1];
    assert!(RepairReport::decode(&encode(&report)).is_err());
}

#[test]
fn the_status_of_a_worker_never_changes() {
    let mut worker = WorkerStatus::default();
    worker.name = "purge".into();
    worker.state = WorkerState::Failing;
    worker.backlog = Some(3);
    worker.last_error = Some("e".into());
    worker.last_error_age_ms = Some(4);
    check(
        worker,
        "89a46e616d65a57075726765a57374617465a76661696c696e67a4756e6974a0a5746f74616c00aa\
         7065725f7365636f6e6400a76261636b6c6f6703ac6261636b6c6f675f756e6974a0aa6c6173745f\
         6572726f72a165b16c6173745f6572726f725f6167655f6d7304",
    );
    assert_eq!("of tomorrow".parse(), Ok(WorkerState::Other));
}
