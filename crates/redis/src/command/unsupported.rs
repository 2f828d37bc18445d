//! Errors for the commands that the gateway does not have.

use crate::reply::{Reply, printable};
use bytes::Bytes;

/// Clients that probe for a feature look for the words "unknown command".
pub(super) fn error(name: &[u8]) -> Reply {
    let has_name = |names: &str| {
        names
            .split(' ')
            .any(|n| name.eq_ignore_ascii_case(n.as_bytes()))
    };
    let feature = FEATURES.iter().find(|(_, names)| has_name(names));
    let feature = feature.map_or("it", |(feature, _)| feature);
    let name = printable(name);
    Reply::error(format!(
        "ERR unknown command '{name}': Annulet does not support {feature}"
    ))
}

/// `SCRIPT FLUSH` and `FUNCTION FLUSH` succeed, because test suites use them to reset a server.
pub(super) fn is_script_flush(request: &[Bytes]) -> bool {
    let is = |at: usize, word: &[u8]| {
        request
            .get(at)
            .is_some_and(|a| a.eq_ignore_ascii_case(word))
    };
    (is(0, b"script") || is(0, b"function")) && is(1, b"flush")
}

const FEATURES: &[(&str, &str)] = &[
    (
        "Lua scripts",
        "eval eval_ro evalsha evalsha_ro fcall fcall_ro function script",
    ),
    (
        "lists",
        "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush \
         lpushx lrange lrem lset ltrim rpop rpoplpush rpush rpushx sort sort_ro",
    ),
    (
        "sets",
        "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember \
         smove spop srandmember srem sscan sunion sunionstore",
    ),
    (
        "sorted sets",
        "bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard \
         zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex \
         zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore \
         zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion zunionstore",
    ),
    (
        "streams",
        "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup \
         xrevrange xsetid xtrim",
    ),
    (
        "pub/sub",
        "psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe \
         unsubscribe",
    ),
    ("conditions on several keys", "msetnx"),
];
