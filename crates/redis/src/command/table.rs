//! The data commands by name.

/// A command as `COMMAND` describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spec {
    /// In lower case.
    pub name: &'static str,
    /// The number of arguments including the name. A negative number is a minimum.
    pub arity: i32,
    pub is_write: bool,
    /// The positions of the first and last keys, and the step between keys.
    pub keys: (i32, i32, i32),
}

/// Finds a command by its name, in any case.
pub fn lookup(name: &[u8]) -> Option<&'static Spec> {
    let lower = || name.iter().map(u8::to_ascii_lowercase);
    let found = COMMANDS.binary_search_by(|spec| spec.name.bytes().cmp(lower()));
    found.ok().map(|index| &COMMANDS[index])
}

/// Sorted by name.
pub const COMMANDS: &[Spec] = &[
    write("append", 3, ONE),
    read("dbsize", 1, NONE),
    write("decr", 2, ONE),
    write("decrby", 3, ONE),
    write("del", -2, ALL),
    write("delifeq", 3, ONE),
    read("exists", -2, ALL),
    write("expire", -3, ONE),
    write("expireat", -3, ONE),
    read("expiretime", 2, ONE),
    write("flushall", -1, NONE),
    write("flushdb", -1, NONE),
    read("get", 2, ONE),
    write("getdel", 2, ONE),
    write("getex", -2, ONE),
    read("getrange", 4, ONE),
    write("getset", 3, ONE),
    write("hdel", -3, ONE),
    read("hexists", 3, ONE),
    read("hget", 3, ONE),
    read("hgetall", 2, ONE),
    write("hincrby", 4, ONE),
    write("hincrbyfloat", 4, ONE),
    read("hkeys", 2, ONE),
    read("hlen", 2, ONE),
    read("hmget", -3, ONE),
    write("hmset", -4, ONE),
    read("hrandfield", -2, ONE),
    read("hscan", -3, ONE),
    write("hset", -4, ONE),
    write("hsetnx", 4, ONE),
    read("hstrlen", 3, ONE),
    read("hvals", 2, ONE),
    write("incr", 2, ONE),
    write("incrby", 3, ONE),
    write("incrbyfloat", 3, ONE),
    read("keys", 2, NONE),
    read("mget", -2, ALL),
    write("mset", -3, PAIRS),
    write("msetnx", -3, PAIRS),
    write("persist", 2, ONE),
    write("pexpire", -3, ONE),
    write("pexpireat", -3, ONE),
    read("pexpiretime", 2, ONE),
    write("psetex", 4, ONE),
    read("pttl", 2, ONE),
    write("rename", 3, TWO),
    write("renamenx", 3, TWO),
    write("sadd", -3, ONE),
    read("scan", -2, NONE),
    read("scard", 2, ONE),
    write("set", -3, ONE),
    write("setex", 4, ONE),
    write("setnx", 3, ONE),
    write("setrange", 4, ONE),
    read("sismember", 3, ONE),
    read("smembers", 2, ONE),
    read("smismember", -3, ONE),
    write("spop", -2, ONE),
    read("srandmember", -2, ONE),
    write("srem", -3, ONE),
    read("sscan", -3, ONE),
    read("strlen", 2, ONE),
    read("substr", 4, ONE),
    read("touch", -2, ALL),
    read("ttl", 2, ONE),
    read("type", 2, ONE),
    write("unlink", -2, ALL),
];

const fn read(name: &'static str, arity: i32, keys: (i32, i32, i32)) -> Spec {
    Spec {
        name,
        arity,
        is_write: false,
        keys,
    }
}

const fn write(name: &'static str, arity: i32, keys: (i32, i32, i32)) -> Spec {
    Spec {
        is_write: true,
        ..read(name, arity, keys)
    }
}

const NONE: (i32, i32, i32) = (0, 0, 0);
const ONE: (i32, i32, i32) = (1, 1, 1);
const TWO: (i32, i32, i32) = (1, 2, 1);
const ALL: (i32, i32, i32) = (1, -1, 1);
const PAIRS: (i32, i32, i32) = (1, -1, 2);
