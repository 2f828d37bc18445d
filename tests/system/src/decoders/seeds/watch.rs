//! Change polls and their replies.

use super::Seeds;
use annulet_protocol::codec::encode;
use annulet_protocol::hash::KeyId;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::watch::{ChangePoll, Cursor, KEYS_MAX, Notices};

pub(super) fn add(seeds: &mut Seeds) {
    let cursor = Cursor { log: 7, next: 300 };
    for (name, keys) in [
        ("whole", vec![KeyId(u64::MAX)]),
        ("too_many_keys", vec![KeyId(1); KEYS_MAX + 1]),
    ] {
        let poll = ChangePoll {
            cluster: ClusterId([1; 16]),
            bucket: 1,
            epoch: 2,
            cursor: Some(cursor),
            keys: keys.clone(),
            all: true,
            whole_log: false,
            wait_ms: 10_000,
        };
        seeds.add("change_poll", name, encode(&poll));
        let notices = Notices {
            node: NodeId(1),
            epoch: 2,
            cursor,
            keys,
            partial: true,
            reset: true,
        };
        let mut bytes = encode(&notices);
        if notices.keys.len() > KEYS_MAX {
            seeds.add("notices", "whole_log", bytes.clone());
            bytes.truncate(KEYS_MAX / 8);
            seeds.add("notices", "truncated", bytes);
        } else {
            seeds.add("notices", name, bytes);
        }
    }
}
