//! Errors for the commands that the gateway does not have.

use crate::reply::{Reason, Reply, printable};
use bytes::Bytes;

/// The feature of Redis that a data command needs, if the gateway lacks it.
pub fn missing_feature(name: &[u8]) -> Option<&'static str> {
    // Modules name their commands like `JSON.GET`.
    let module = name.contains(&b'.').then_some("modules");
    find(name).map(|(_, feature)| feature).or(module)
}

/// Clients that probe for a feature look for the words "unknown command".
pub(crate) fn unknown(name: &[u8], fallback: &str) -> Reply {
    Reply::refusal(
        Reason::Command,
        message(name, missing_feature(name).unwrap_or(fallback)),
    )
}

/// Other commands than data commands keep the code `ERR`, which clients expect from the probes of
/// their connection set-up.
pub(super) fn error(name: &[u8]) -> Reply {
    match missing_feature(name) {
        Some(feature) => unknown(name, feature),
        None => Reply::error(format!("ERR {}", message(name, "it"))),
    }
}

/// `FUNCTION FLUSH` succeeds, because test suites use it to reset a server.
pub(super) fn is_function_flush(request: &[Bytes]) -> bool {
    matches!(request, [name, action, ..]
        if name.eq_ignore_ascii_case(b"function") && action.eq_ignore_ascii_case(b"flush"))
}

/// The command's name in lower case, and its feature.
pub(super) fn find(given: &[u8]) -> Option<(&'static str, &'static str)> {
    FEATURES.iter().find_map(|(feature, names)| {
        let name = names
            .split(' ')
            .find(|name| given.eq_ignore_ascii_case(name.as_bytes()))?;
        Some((name, *feature))
    })
}

fn message(name: &[u8], feature: &str) -> String {
    format!(
        "unknown command '{}': Annulet does not support {feature}",
        printable(name)
    )
}

const FEATURES: &[(&str, &str)] = &[
    ("Lua functions", "fcall fcall_ro function"),
    (
        "lists",
        "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush \
         lpushx lrange lrem lset ltrim rpop rpoplpush rpush rpushx sort sort_ro",
    ),
    (
        "commands on several sets",
        "sdiff sdiffstore sinter sintercard sinterstore smove sunion sunionstore",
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
    (
        "bitmaps",
        "bitcount bitfield bitfield_ro bitop bitpos getbit setbit",
    ),
    ("HyperLogLog", "pfadd pfcount pfmerge"),
    (
        "geospatial indexes",
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember \
         georadiusbymember_ro geosearch geosearchstore",
    ),
    (
        "the expiry of hash fields",
        "hexpire hexpireat hexpiretime hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl \
         hsetex httl",
    ),
    (
        "it",
        "copy delex digest dump hgetdel lcs migrate move msetex object randomkey restore swapdb \
         wait waitaof",
    ),
];
