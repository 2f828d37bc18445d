//! Bytes of reads of many keys and of their answers, pinned.

use annulet_protocol::clock::Stamp;
use annulet_protocol::codec::{DecodeError, decode_reply, decode_request, encode};
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId, OpId};
use annulet_protocol::limits::OPERATIONS_MAX;
use annulet_protocol::many::{FoundMany, Keys, ReadMany};
use annulet_protocol::message::{
    Absent, Answer, Load, Operation, Refusal, RefusalKind, Reply, Request,
};
use annulet_protocol::record::{Expiry, Head, Kind, Record, Version};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn request(keys: &[&str], times: usize) -> Request {
    let many = ReadMany {
        bucket: 3,
        keys: Keys::new(keys.iter().map(|key| key.as_bytes())).unwrap(),
        head_only: true,
        value_bytes_max: Some(9),
    };
    Request {
        cluster: ClusterId([0xc1; 16]),
        epoch: 7,
        budget_ms: 5_000,
        operations: vec![Operation::ReadMany(many); times],
    }
}

#[test]
fn reads_of_many_keys_never_change() {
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
fn each_of_many_keys_counts_as_an_operation() {
    let decoded = |keys, times| decode_request(&encode(&request(&vec!["k"; keys], times)), 0);
    assert!(decoded(OPERATIONS_MAX / 2, 2).is_ok());
    for (keys, times) in [(OPERATIONS_MAX + 1, 1), (OPERATIONS_MAX / 2 + 1, 2)] {
        assert!(matches!(decoded(keys, times), Err(DecodeError::Limit(_))));
    }
}

#[test]
fn answers_about_many_keys_never_change() {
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
    let value = "value".into();
    let answers = vec![
        Answer::Found(Record { head, value }),
        Answer::Refused(Refusal::new(RefusalKind::NotOwner, "no")),
        Answer::FoundHead(deleted),
        Answer::Absent(Absent { floor: Stamp(8) }),
    ];
    let found = FoundMany::new(&answers);
    let head = "0000000000000001aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa0000000000000002\
                bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb00000000000000030000000000000004";
    let each = format!(
        "02{head}0000000576616c7565\
         03\
         0d{head}0000000000000005000000000000000600000007\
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
