//! Checks for the message decoders.

use annulet_protocol::ballot::Ballot;
use annulet_protocol::batch::{FoundMany, WrittenMany};
use annulet_protocol::bucket::Mode;
use annulet_protocol::codec::{
    DecodeError, decode_failure, decode_reply, decode_request, decode_view, encode,
    request_bytes_max,
};
use annulet_protocol::hints::HintsReport;
use annulet_protocol::limits::{OPERATIONS_MAX, REQUEST_OVERHEAD_BYTES};
use annulet_protocol::message::Heartbeat;
use annulet_protocol::message::{Answer, Operation};
use annulet_protocol::rebalance::CopiedEntry;
use annulet_protocol::record::{Head, Record};
use annulet_protocol::register::{self, Change, LOG_MAX, Log, Register, Turn};
use annulet_protocol::repair::{RepairAnswer, RepairQuestion};
use annulet_protocol::route::Message as _;
use annulet_protocol::session::{Known, SESSION_KEYS_MAX, Seen, TOKEN_BYTES_MAX, Token};
use annulet_protocol::siblings::Siblings;
use annulet_protocol::siblings::merges::{Counter, Set};
use annulet_protocol::siblings::message::{DotAssigned, Found};
use annulet_replica::rebalance::entry::StreamedEntry;
use annulet_replica::repair::digest::Digest;
use serde::Serialize;
use std::cmp::Ordering;
use std::fmt::Debug;

/// The value size limit used to decode requests. It is small, so that many oversized requests fit
/// in memory.
const VALUE_BYTES_MAX: usize = 4_096;

pub(super) fn request(bytes: &[u8]) -> bool {
    let decode = |bytes: &[u8]| decode_request(bytes, VALUE_BYTES_MAX);
    let Some(request) = round_trip(bytes, decode) else {
        return false;
    };
    assert!(bytes.len() <= request_bytes_max(VALUE_BYTES_MAX));
    let operations = request.operations.iter().map(Operation::count);
    assert!(operations.sum::<usize>() <= OPERATIONS_MAX);
    let content: usize = request.operations.iter().map(operation_bytes).sum();
    assert!(content <= bytes.len(), "{content} bytes exceed the input");
    true
}

/// Counts the bytes of an operation's keys, values and replica lists, a lower bound on its size.
fn operation_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Read(read) => read.key.len(),
        Operation::ReadMany(many) => {
            assert_eq!(many.keys.iter().count(), many.keys.count());
            many.keys.iter().map(|key| 2 + key.len()).sum()
        }
        Operation::Write(write) => {
            check_record(write.bucket, &write.key, &write.record);
            write.key.len() + write.record.value.len()
        }
        Operation::WriteMany(many) => {
            assert_eq!(many.writes().count(), many.records.count());
            let writes = many.writes().map(Operation::Write);
            writes.map(|write| operation_bytes(&write)).sum()
        }
        Operation::Hint(hint) => {
            check_record(hint.bucket, &hint.key, &hint.record);
            hint.key.len() + hint.record.value.len() + hint.targets.len()
        }
        Operation::Touch(touch) => {
            let _ = touch
                .expiry
                .verify(touch.bucket, &touch.key, &touch.version);
            touch.key.len()
        }
        Operation::Scan(scan) => scan.after.len(),
        Operation::StreamRange(asked) => asked.after.len() + asked.last.len(),
        Operation::AssignDot(assign) => {
            let write = &assign.write;
            let _ = write.is_sound(assign.bucket, &assign.key);
            let _ = Siblings::unseal(assign.bucket, &assign.key, &assign.context);
            assign.key.len() + assign.context.len() + write.value.len() + assign.replicas.len()
        }
        Operation::Merge(merge) => {
            let _ = Siblings::unseal(merge.bucket, &merge.key, &merge.record);
            merge.key.len() + merge.record.len() + merge.replicas.len()
        }
        Operation::Pull(pull) => pull.key.len() + pull.from.len(),
        Operation::Queue(queue) => queue.key.len(),
        Operation::Settle(settle) => settle.key.len(),
        Operation::Compare(compare) => compare.key.len(),
        Operation::Replicated(replicated) => replicated.key.len(),
        Operation::ReadRegister(read) => read.key.len(),
        Operation::Prepare(prepare) => prepare.key.len(),
        Operation::Accept(accept) => {
            check_register(&accept.head, &accept.log, &accept.value);
            accept.key.len() + accept.log.bytes().len() + accept.value.len()
        }
        Operation::Learn(learn) => {
            check_register(&learn.head, &learn.log, &learn.value);
            learn.key.len() + learn.log.bytes().len() + learn.value.len()
        }
        Operation::Repair(RepairQuestion::Ranges(asked) | RepairQuestion::Pending(asked)) => {
            asked.ranges.len()
        }
        Operation::Repair(RepairQuestion::List(list)) => list.after.len() + list.last.len(),
        Operation::Repair(RepairQuestion::Fetch(fetch)) => {
            fetch.keys.iter().map(|key| key.len()).sum()
        }
        Operation::Repair(_) | Operation::Unknown => 0,
    }
}

pub(super) fn reply(bytes: &[u8]) -> bool {
    let Some(reply) = round_trip(bytes, decode_reply) else {
        return false;
    };
    assert!(reply.results.len() <= OPERATIONS_MAX);
    let content: usize = reply.results.iter().map(answer_bytes).sum();
    assert!(content <= bytes.len(), "{content} bytes exceed the input");
    true
}

fn found_bytes(found: &FoundMany) -> usize {
    for answers in (0..8).filter_map(|count| found.clone().read(count)) {
        assert_eq!(FoundMany::new(&answers), *found);
    }
    found.answers.len() + found.refusals.len()
}

fn answer_bytes(answer: &Answer) -> usize {
    match answer {
        Answer::Found(record) => {
            check_record(1, b"key", record);
            record.value.len()
        }
        Answer::FoundHead(head) => {
            check_head(1, b"key", head);
            0
        }
        Answer::FoundLength(found) => {
            check_head(1, b"key", &found.head);
            0
        }
        Answer::FoundMany(found) => found_bytes(found),
        Answer::Page(page) if let Some(reads) = &page.reads => {
            reads.keys.size() + found_bytes(&reads.found)
        }
        Answer::WrittenMany(written) => {
            for answers in (0..8).filter_map(|count| written.clone().read(count)) {
                assert_eq!(WrittenMany::new(&answers), *written);
            }
            written.answers.len() + written.refusals.len()
        }
        Answer::Repair(RepairAnswer::States(states)) => states.states.len(),
        Answer::Repair(RepairAnswer::Listed(page)) => page.keys.iter().map(|k| k.key.len()).sum(),
        Answer::Repair(RepairAnswer::Fetched(fetched)) => {
            for CopiedEntry { key, entry, .. } in &fetched.entries {
                let _ = Digest::of(key, entry);
            }
            fetched.entries.iter().map(CopiedEntry::bytes).sum()
        }
        Answer::Repair(_) => 0,
        Answer::Settled(settled) => settled.value.as_ref().map_or(0, |value| value.len()),
        Answer::Copied(page) => {
            let entry_bytes = |entry: &CopiedEntry| {
                for mode in [Mode::Lww, Mode::Siblings, Mode::Strong] {
                    let _ = StreamedEntry::read(mode, entry);
                }
                let value = entry.value.as_ref().map_or(0, |value| value.len());
                entry.key.len() + entry.entry.len() + value
            };
            let entries: usize = page.entries.iter().map(entry_bytes).sum();
            entries + page.reached.as_ref().map_or(0, |reached| reached.len())
        }
        Answer::Page(page) => {
            let entry_bytes = |entry: &annulet_protocol::scan::PageEntry| {
                check_head(1, &entry.key, &entry.head);
                entry.key.len() + entry.value.as_ref().map_or(0, |value| value.len())
            };
            let entries: usize = page.entries.iter().map(entry_bytes).sum();
            let keys: usize = page.keys.iter().map(|key| key.key.len()).sum();
            entries + keys + page.reached.as_ref().map_or(0, |reached| reached.len())
        }
        Answer::Siblings(Found { record, .. })
        | Answer::DotAssigned(DotAssigned { record, .. }) => {
            let _ = Siblings::unseal(1, b"key", record);
            record.len()
        }
        Answer::Promise(promise) => promise.accepted.as_ref().map_or(0, |shown| {
            let log = shown.log.clone().unwrap_or_default();
            let value = shown.value.as_deref().unwrap_or_default();
            check_register(&shown.head, &log, value);
            log.bytes().len() + value.len()
        }),
        Answer::Accepted(_) | Answer::Preempted(_) | Answer::Queued(_) => 0,
        Answer::Refused(refusal) => refusal.message.len(),
        Answer::Absent(_) | Answer::Written(_) | Answer::Lacking(_) | Answer::Unknown => 0,
    }
}

/// Checks that any decoded record can be inspected without a panic.
fn check_record(bucket: u32, key: &[u8], record: &Record) {
    let _ = record.verify(bucket, key);
    check_head(bucket, key, &record.head);
}

/// Checks that any decoded register can be inspected and changed without a panic.
fn check_register(head: &register::Head, log: &Log, value: &[u8]) {
    let _ = head.verify(1, b"key");
    let _ = head.verify_value(1, b"key", value);
    assert!(!(head.is_live(u64::MAX) && head.is_expired(u64::MAX)));
    assert!(log.iter().count() <= LOG_MAX);
    let register = Register {
        head: *head,
        log: log.clone(),
    };
    let sound = register.verify(1, b"key").is_ok();
    let turn = Turn {
        ballot: Ballot::default(),
        op: head.op,
        since: None,
        now_ms: u64::MAX,
    };
    let changed = register.change((1, b"key"), &turn, &Change::Resolve);
    assert!(!sound || changed.register.verify(1, b"key").is_ok());
}

fn check_head(bucket: u32, key: &[u8], head: &Head) {
    let _ = head.verify_expiry(bucket, key);
    assert_eq!(head.freshness(head), Ordering::Equal);
    assert!(!(head.is_live(u64::MAX) && head.is_expired(u64::MAX)));
}

pub(super) fn failure(bytes: &[u8]) -> bool {
    let failure = round_trip(bytes, decode_failure);
    failure.is_some_and(|failure| {
        assert!(failure.message.len() <= bytes.len());
        true
    })
}

pub(super) fn heartbeat(bytes: &[u8]) -> bool {
    round_trip(bytes, Heartbeat::decode).is_some()
}

pub(super) fn hints_report(bytes: &[u8]) -> bool {
    let Some(report) = round_trip(bytes, HintsReport::decode) else {
        return false;
    };
    let keys: usize = report.aside_listed.iter().map(|hint| hint.key.len()).sum();
    assert!(keys + report.waiting.len() <= bytes.len());
    true
}

pub(super) fn siblings(bytes: &[u8]) -> bool {
    let Ok(record) = Siblings::decode(bytes) else {
        return false;
    };
    let again = Siblings::decode(&record.encode());
    assert_eq!(again.as_ref(), Ok(&record), "round trip");
    assert_eq!(record.merge(&record), record);
    let sealed = record.seal(1, b"key");
    assert_eq!(Siblings::unseal(1, b"key", &sealed).as_ref(), Ok(&record));
    assert!(Siblings::unseal(2, b"key", &sealed).is_err());
    assert_eq!(record.bare().fingerprint(), record.fingerprint());
    let context = record.context();
    assert_eq!(context.iter().len(), 0);
    assert_eq!(
        record.merge(&context).iter().len(),
        0,
        "the context covers all"
    );
    for sibling in record.iter() {
        assert!(record.has_done(&sibling.write.op));
        assert!(
            sibling
                .dots
                .iter()
                .all(|sibling_dot| record.knows(&sibling_dot.dot))
        );
    }
    true
}

pub(super) fn session(bytes: &[u8]) -> bool {
    let Ok(token) = Token::decode(bytes) else {
        return false;
    };
    assert!(bytes.len() <= TOKEN_BYTES_MAX && token.entries.len() <= SESSION_KEYS_MAX);
    let written = token.encode();
    // Our encoding may be longer than the input, because some encoders pack numbers more tightly.
    if written.len() <= TOKEN_BYTES_MAX {
        assert_eq!(Token::decode(&written), Ok(token.clone()), "round trip");
    }
    for Seen { known, .. } in &token.entries {
        if let Known::Siblings(record) = known {
            assert!(record.iter().all(|one| one.write.value.is_empty()));
        }
    }
    true
}

pub(super) fn set(bytes: &[u8]) -> bool {
    let Ok(set) = Set::decode(bytes) else {
        return false;
    };
    let again = set.encode().map(|bytes| Set::decode(&bytes));
    assert_eq!(again, Ok(Ok(set)), "round trip");
    true
}

pub(super) fn counter(bytes: &[u8]) -> bool {
    let Ok(counter) = Counter::decode(bytes) else {
        return false;
    };
    counter.total();
    let again = counter.encode().map(|bytes| Counter::decode(&bytes));
    assert_eq!(again, Ok(Ok(counter)), "round trip");
    true
}

pub(super) fn view(bytes: &[u8]) -> bool {
    let Some(view) = round_trip(bytes, decode_view) else {
        return false;
    };
    assert_eq!(view.validate(), Ok(()));
    let partition = view.hash(1, bytes).partition(view.table.partitions);
    for table in &view.table.regions {
        for partition in [0, partition, view.table.partitions - 1] {
            let replicas: Vec<_> = table.list(partition).collect();
            assert!(replicas.len() <= usize::from(table.length));
            for replica in replicas {
                assert_eq!(view.members[replica].region, table.region);
            }
        }
    }
    for member in &view.members {
        assert_eq!(view.member(member.id), Some(member));
    }
    for bucket in &view.buckets {
        assert_eq!(view.bucket(bucket.number), Some(bucket));
        assert_eq!(view.bucket_named(&bucket.name), Some(bucket));
    }
    true
}

/// Decodes a message. A valid one must round-trip, and must be rejected with one byte removed or
/// appended.
pub(super) fn round_trip<M: Serialize + PartialEq + Debug>(
    bytes: &[u8],
    decode: impl Fn(&[u8]) -> Result<M, DecodeError>,
) -> Option<M> {
    let message = decode(bytes).ok()?;
    let written = encode(&message);
    match decode(&written) {
        // A message that came without field names grows with them, and may exceed the limit.
        Err(DecodeError::Limit(_)) if written.len() > REQUEST_OVERHEAD_BYTES => {}
        again => assert_eq!(again.as_ref(), Ok(&message), "round trip"),
    }
    let (_, shorter) = bytes.split_last()?;
    assert!(decode(shorter).is_err(), "a truncated message was accepted");
    let longer = [bytes, &[0xc0]].concat();
    assert!(decode(&longer).is_err(), "a trailing byte was accepted");
    Some(message)
}
