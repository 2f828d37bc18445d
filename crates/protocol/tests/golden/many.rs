//! Pinned encodings of batch reads, batch writes and their replies.

use super::hex;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::batch::{FoundMany, Keys, ReadMany, Records, WriteMany, WrittenMany};
use annulet_protocol::codec::{DecodeError, decode_reply, decode_request, encode};
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId, OpId};
use annulet_protocol::limits::OPERATIONS_MAX;
use annulet_protocol::message::{
    Absent, Answer, Load, Operation, Refusal, RefusalKind, Reply, Request, Written,
};
use annulet_protocol::record::{Expiry, Head, Kind, Record, Version};
use annulet_protocol::register::{self, message::Promise, message::Shown};
use annulet_protocol::siblings::message::Found;
use annulet_protocol::timestamp::Stamp;
use std::assert_matches;

fn request(keys: &[&str], times: usize) -> Request {
    let many = ReadMany {
        bucket: 3,
        keys: Keys::new(keys.iter().map(|key| key.as_bytes())).unwrap(),
        head_only: true,
        value_bytes_max: Some(9),
        registers: false,
    };
    Request {
        cluster: ClusterId([0xc1; 16]),
        epoch: 7,
        budget_ms: 5_000,
        bulk: false,
        to: None,
        groups: false,
        operations: vec![Operation::ReadMany(many); times],
    }
}

#[test]
fn batch_read_encoding_is_stable() {
    let request = request(&["a", "bc"], 1);
    let bytes = encode(&request);
    assert_eq!(decode_request(&bytes, 1 << 20), Ok(request));
    assert_eq!(
        hex(&bytes),
        "84a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a565706f636807a9\
         6275646765745f6d73cd1388aa6f7065726174696f6e739181a9726561645f6d616e79\
         84a66275636b657403a46b657973c40700016100026263a9686561645f6f6e6c79c3af\
         76616c75655f62797465735f6d617809"
    );
}

#[test]
fn each_key_of_a_batch_read_counts_as_an_operation() {
    let decoded = |keys, times| decode_request(&encode(&request(&vec!["k"; keys], times)), 0);
    assert!(decoded(OPERATIONS_MAX / 2, 2).is_ok());
    for (keys, times) in [(OPERATIONS_MAX + 1, 1), (OPERATIONS_MAX / 2 + 1, 2)] {
        assert_matches!(decoded(keys, times), Err(DecodeError::Limit(_)));
    }
}

/// The common prefix of both [`heads`].
const HEAD: &str = "0000000000000001aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa0000000000000002\
                    bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb00000000000000030000000000000004";
const EXPIRY: &str = "0000000000000005000000000000000600000007";

/// The header of a value, and that of a tombstone that expires.
fn heads() -> (Head, Head) {
    let head = Head {
        version: Version {
            stamp: Stamp(1),
            writer: Incarnation([0xaa; 16]),
            checksum: 2,
        },
        op: OpId {
            client: Incarnation([0xbb; 16]),
            sequence: 3,
            first_sent_ms: 4,
        },
        kind: Kind::Value,
        expiry: None,
    };
    let deleted = Head {
        kind: Kind::Tombstone,
        expiry: Some(Expiry {
            at_ms: 5,
            stamp: Stamp(6),
            checksum: 7,
        }),
        ..head
    };
    (head, deleted)
}

#[test]
fn batch_read_reply_encoding_is_stable() {
    let (head, deleted) = heads();
    let value = "value".into();
    let answers = vec![
        Answer::Found(Record { head, value }),
        Answer::Refused(Refusal::new(RefusalKind::NotReplica, "no")),
        Answer::FoundHead(deleted),
        Answer::Absent(Absent { floor: Stamp(8) }),
    ];
    let found = FoundMany::new(&answers);
    let each = format!(
        "02{HEAD}0000000576616c7565\
         03\
         0d{HEAD}{EXPIRY}\
         000000000000000008"
    );
    assert_eq!(hex(&found.answers), each);
    assert_eq!(found.clone().read(4), Some(answers));

    let reply = Reply {
        cluster: ClusterId([0xc1; 16]),
        node: NodeId(2),
        epoch: 8,
        time_ms: 9,
        load: Load::default(),
        results: vec![Answer::FoundMany(found)],
        read_only: Vec::new(),
    };
    let bytes = encode(&reply);
    assert_eq!(decode_reply(&bytes), Ok(reply));
    let golden = format!(
        "86a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646502a565\
         706f636808a774696d655f6d7309a46c6f616482a9696e5f666c6967687400aa736572\
         766963655f757300a7726573756c74739181aa666f756e645f6d616e7982a7616e7377\
         657273c4a9{each}a87265667573616c739182a46b696e64a96e6f745f6f776e6572a7\
         6d657373616765a26e6f"
    );
    assert_eq!(hex(&bytes), golden);
}

fn writes(records: &[Record]) -> Request {
    let records = Records::new(records.iter().map(|record| (&b"k"[..], record))).unwrap();
    Request {
        operations: vec![Operation::WriteMany(WriteMany {
            bucket: 3,
            records,
            forward: false,
        })],
        ..request(&["k"], 0)
    }
}

#[test]
fn batch_write_encoding_is_stable_and_each_key_counts_as_an_operation() {
    let (head, deleted) = heads();
    let records = [(head, "value"), (deleted, "")].map(|(head, value)| Record {
        head,
        value: value.into(),
    });
    let bytes = encode(&writes(&records));
    assert_eq!(decode_request(&bytes, 0), Ok(writes(&records)));
    let golden = format!(
        "84a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a565706f636807a9\
         6275646765745f6d73cd1388aa6f7065726174696f6e739181aa77726974655f6d616e79\
         82a66275636b657403a77265636f726473c4a9\
         00016b02{HEAD}0000000576616c7565\
         00016b0e{HEAD}{EXPIRY}00000000"
    );
    assert_eq!(hex(&bytes), golden);
    let too_many = encode(&writes(&vec![records[0].clone(); OPERATIONS_MAX + 1]));
    let decoded = decode_request(&too_many, 0);
    assert_matches!(decoded, Err(DecodeError::Limit(_)));
}

#[test]
fn batch_write_reply_encoding_is_stable() {
    let superseded = Some(heads().0.version);
    let written = WrittenMany::new(&[
        Answer::Written(Written::default()),
        Answer::Refused(Refusal::new(RefusalKind::NotReplica, "no")),
        Answer::Written(Written::new(superseded)),
    ]);
    let golden = format!(
        "81ac7772697474656e5f6d616e7982a7616e7377657273c423000301{}\
         a87265667573616c739182a46b696e64a96e6f745f6f776e6572a76d657373616765a26e6f",
        &HEAD[..64]
    );
    assert_eq!(hex(&encode(&Answer::WrittenMany(written))), golden);
}

#[test]
fn answers_of_siblings_and_strong_buckets_have_a_stable_encoding() {
    let ballot = |number| Ballot {
        number,
        proposer: Incarnation([0xaa; 16]),
    };
    let head = register::Head {
        kind: Kind::Value,
        version: ballot(3),
        op: heads().0.op,
        expires_at_ms: Some(9),
        length: 1,
        checksum: 5,
        log_checksum: 6,
        seal: 7,
    };
    let accepted = Some(Shown {
        ballot: ballot(2),
        next: Some(ballot(8)),
        head,
        log: None,
        value: Some("v".into()),
    });
    let promise = |accepted| {
        let promised = ballot(1);
        Answer::Promise(Box::new(Promise { promised, accepted }))
    };
    let siblings = |bare| {
        let record = "r".into();
        Answer::Siblings(Found { record, bare })
    };
    let answers = [
        siblings(false),
        siblings(true),
        promise(None),
        promise(accepted),
    ];
    let [one, two, three, eight] = [1, 2, 3, 8].map(|n| format!("{n:016x}{}", "aa".repeat(16)));
    assert_eq!(
        hex(&FoundMany::new(&answers).answers),
        format!(
            "100000000172110000000172\
             80{one}\
             9b{one}{two}{three}bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb00000000000000030000000000000004\
             000000010000000000000005000000000000000600000007\
             {eight}00000000000000090000000176"
        )
    );
}
