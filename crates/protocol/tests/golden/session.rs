//! Pinned encodings of session tokens, which pass between processes of different versions.

use annulet_protocol::ballot::Ballot;
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId, OpId};
use annulet_protocol::record::Version;
use annulet_protocol::session::{Known, SESSION_KEYS_MAX, Seen, TOKEN_BYTES_MAX, Token};
use annulet_protocol::siblings::{Actor, Siblings, Write};
use annulet_protocol::timestamp::Stamp;

const TEXT: &str = "a value";

fn siblings() -> Siblings {
    let op = OpId {
        client: Incarnation([0xaa; 16]),
        sequence: 1,
        first_sent_ms: 1_700_000_000_000,
    };
    let write = Write::seal(1, b"key", op, TEXT.into(), None);
    let actor = Actor {
        node: NodeId(3),
        incarnation: Incarnation([3; 16]),
        tenure: 7,
    };
    let assigner = (actor, Stamp::at(1_700_000_000_001));
    let mut record = Siblings::default();
    let put = record.put(&Siblings::default(), (write, false), assigner, 99);
    put.expect("the only sibling");
    record
}

fn seen(key_id: u64, known: Known) -> Seen {
    Seen {
        id: KeyId(key_id),
        group: None,
        key: None,
        bucket: None,
        known,
    }
}

fn token() -> Token {
    let version = Version {
        stamp: Stamp::at(1_700_000_000_001),
        writer: Incarnation([0xbb; 16]),
        checksum: 5,
    };
    let ballot = Ballot {
        number: 7,
        proposer: Incarnation([0xcc; 16]),
    };
    Token {
        cluster: ClusterId([0xc1; 16]),
        overflowed: true,
        reached: Stamp::default(),
        entries: vec![
            seen(1, Known::Version(version)),
            seen(2, Known::Register(ballot)),
            seen(u64::MAX, Known::Siblings(siblings().bare())),
        ],
    }
}

#[test]
fn session_token_encoding_is_stable() {
    let bytes = token().encode();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex,
        "0183a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1aa6f766572666c6f776564c3a7656e747\
         26965739382a46861736801a776657273696f6e83a57374616d70cf018bcfe568010000a6777269746572c410\
         bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbba8636865636b73756d0582a46861736802a8726567697374657282a66\
         e756d62657207a870726f706f736572c410cccccccccccccccccccccccccccccccc82a468617368cfffffffff\
         ffffffffa87369626c696e6773c49b83a46261736500a6766563746f72c428000000000000000303030303030\
         3030303030303030303030000000000000007018bcfe568010000a87369626c696e6773c45800aaaaaaaaaaaa\
         aaaaaaaaaaaaaaaaaaaa00000000000000010000018bcfe568009f1150a5b2970935000000000001000000000\
         000000003030303030303030303030303030303030000000000000007018bcfe568010000"
    );
    assert_eq!(Token::decode(&bytes), Ok(token()));
    for length in 0..bytes.len() {
        assert!(Token::decode(&bytes[..length]).is_err(), "cut at {length}");
    }
    let newer = [&[2], &bytes[1..]].concat();
    let error = Token::decode(&newer).expect_err("an unknown format");
    assert!(error.to_string().contains("format 2"), "{error}");
}

#[test]
fn optional_token_time_is_pinned_and_unknown_fields_are_ignored() {
    let timed = Token {
        reached: Stamp::at(1_700_000_000_001),
        entries: Vec::new(),
        ..token()
    };
    let bytes = timed.encode();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex,
        "0184a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1aa6f766572666c6f776564c3a7726561\
         63686564cf018bcfe568010000a7656e747269657390"
    );
    assert_eq!(Token::decode(&bytes), Ok(timed));
    // A field of a later version is ignored, as earlier versions ignore this one.
    let at = bytes.windows(7).position(|name| name == b"reached");
    let mut later = bytes.to_vec();
    later[at.expect("the field name") + 6] = b'r';
    let without = Token {
        entries: Vec::new(),
        ..token()
    };
    assert_eq!(Token::decode(&later), Ok(without));
}

#[test]
fn optional_bucket_of_a_token_entry_is_pinned() {
    let ballot = Ballot {
        number: 7,
        proposer: Incarnation([0xcc; 16]),
    };
    let placed = Token {
        overflowed: false,
        entries: vec![Seen {
            bucket: Some(9),
            ..seen(1, Known::Register(ballot))
        }],
        ..token()
    };
    let bytes = placed.encode();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex,
        "0182a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a7656e74726965739183a46861736801\
         a66275636b657409a8726567697374657282a66e756d62657207a870726f706f736572c410cccccccccccccc\
         cccccccccccccccccc"
    );
    assert_eq!(Token::decode(&bytes), Ok(placed));
}

#[test]
fn optional_key_of_a_token_entry_is_pinned_and_bounded() {
    let with_key = |key: Option<&[u8]>| Token {
        entries: vec![Seen {
            key: key.map(|key| key.to_vec().into()),
            ..seen(1, Known::Register(Ballot::default()))
        }],
        ..token()
    };
    let named = with_key(Some(b"a/1"));
    let bytes = named.encode();
    assert!(bytes.windows(9).any(|part| part == b"\xa3key\xc4\x03a/1"));
    assert_eq!(Token::decode(&bytes), Ok(named));
    let added = with_key(Some(&[0; 4_096])).encode().len() - with_key(None).encode().len();
    assert_eq!(added, 4_096 + annulet_protocol::session::KEY_OVERHEAD_BYTES);
    assert!(Token::decode(&with_key(Some(&[0; 4_097])).encode()).is_err());
}

#[test]
fn values_never_travel_in_a_session() {
    let whole = Token {
        entries: vec![seen(1, Known::Siblings(siblings()))],
        ..token()
    };
    let bytes = whole.encode();
    assert!(
        !bytes
            .windows(TEXT.len())
            .any(|part| part == TEXT.as_bytes())
    );
}

#[test]
fn a_session_over_its_limits_is_refused() {
    let ballot = Known::Register(Ballot::default());
    let many = |count: u64| Token {
        entries: (0..count).map(|n| seen(n, ballot.clone())).collect(),
        ..token()
    };
    let fits = many(500).encode();
    assert!(fits.len() <= TOKEN_BYTES_MAX);
    assert!(Token::decode(&fits).is_ok());
    let long = many(SESSION_KEYS_MAX as u64).encode();
    assert!(long.len() > TOKEN_BYTES_MAX);
    assert!(Token::decode(&long).is_err());
}
