//! Pinned encodings of the messages that stream a token range. Nodes of different versions must
//! understand each other.

use super::hex;
use annulet_protocol::codec::{decode_reply, decode_request, encode};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::message::{Answer, Load, Operation, Reply, Request};
use annulet_protocol::rebalance::{Copied, CopiedEntry, StreamRange};

fn request(asked: StreamRange) -> Request {
    Request {
        cluster: ClusterId([0xc1; 16]),
        epoch: 7,
        budget_ms: 5_000,
        bulk: false,
        to: None,
        groups: false,
        operations: vec![Operation::StreamRange(asked)],
    }
}

fn reply(page: Copied) -> Reply {
    Reply {
        cluster: ClusterId([0xc1; 16]),
        node: NodeId(2),
        epoch: 8,
        time_ms: 9,
        load: Load::default(),
        results: vec![Answer::Copied(page)],
        read_only: Vec::new(),
    }
}

#[test]
fn range_stream_request_encoding_is_stable() {
    let first = StreamRange {
        node: NodeId(4),
        since: 7,
        from: KeyHash(5),
        until: KeyHash(9),
        after: "".into(),
        last: "".into(),
        digest: None,
        fingerprint: None,
        bytes_max: 1 << 20,
    };
    let next = StreamRange {
        after: "after".into(),
        last: "last".into(),
        digest: Some(77),
        ..first.clone()
    };
    let whole = StreamRange {
        fingerprint: Some(78),
        ..first.clone()
    };
    for (asked, golden) in [
        (
            whole,
            "84a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a565706f636807a9\
             6275646765745f6d73cd1388aa6f7065726174696f6e739181a8636f70795f61726386\
             a46e6f646504a573696e636507a466726f6d05a5756e74696c09ab66696e6765727072\
             696e744ea962797465735f6d6178ce00100000",
        ),
        (
            first,
            "84a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a565706f636807a9\
             6275646765745f6d73cd1388aa6f7065726174696f6e739181a8636f70795f61726385\
             a46e6f646504a573696e636507a466726f6d05a5756e74696c09a962797465735f6d61\
             78ce00100000",
        ),
        (
            next,
            "84a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a565706f636807a9\
             6275646765745f6d73cd1388aa6f7065726174696f6e739181a8636f70795f61726388\
             a46e6f646504a573696e636507a466726f6d05a5756e74696c09a56166746572c40561\
             66746572a46c617374c4046c617374a66469676573744da962797465735f6d6178ce00\
             100000",
        ),
    ] {
        let request = request(asked);
        let bytes = encode(&request);
        assert_eq!(decode_request(&bytes, 1 << 20), Ok(request));
        assert_eq!(hex(&bytes), golden);
    }
}

#[test]
fn range_stream_page_encoding_is_stable() {
    let entry = |value: Option<&'static str>| CopiedEntry {
        key: "key".into(),
        entry: "entry".into(),
        value: value.map(Into::into),
    };
    let cut = Copied {
        entries: vec![entry(None), entry(Some("value"))],
        reached: Some("reached".into()),
    };
    for (page, golden) in [
        (
            cut,
            "86a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646502a565\
             706f636808a774696d655f6d7309a46c6f616482a9696e5f666c6967687400aa736572\
             766963655f757300a7726573756c74739181a6636f7069656482a7656e747269657392\
             82a36b6579c4036b6579a5656e747279c405656e74727983a36b6579c4036b6579a565\
             6e747279c405656e747279a576616c7565c40576616c7565a772656163686564c40772\
             656163686564",
        ),
        (
            Copied::default(),
            "86a7636c7573746572c410c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1a46e6f646502a565\
             706f636808a774696d655f6d7309a46c6f616482a9696e5f666c6967687400aa736572\
             766963655f757300a7726573756c74739181a6636f7069656481a7656e747269657390",
        ),
    ] {
        let reply = reply(page);
        let bytes = encode(&reply);
        assert_eq!(decode_reply(&bytes), Ok(reply));
        assert_eq!(hex(&bytes), golden);
    }
}
