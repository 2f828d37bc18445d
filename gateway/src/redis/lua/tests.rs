//! Isolation, limits and rollback. `tests/redis` compares replies with Valkey's.

use super::*;
use annulet_redis::operation::{self, Applied, Context, Member, Operation, Write};
use annulet_redis::plan::{Consistency, Rules};
use annulet_redis::script::{Cache, Call, Purpose};
use annulet_redis::{Reason, Reply};
use prometheus_client::metrics::gauge::Gauge;
use std::assert_matches;
use std::sync::Arc;

/// Runs scripts on the absent key `k`, as one transaction.
async fn run_in(consistency: Consistency, sources: &[&str]) -> (Vec<Reply>, Option<Write>) {
    let call = |source: &&str| {
        let script = Cache::default().insert(&source.to_string().into()).unwrap();
        let keys = vec!["k".into()];
        let arguments = Vec::new();
        Operation::Script(Arc::new(Call {
            script,
            purpose: Purpose::Run,
            database: 0,
            keys,
            arguments,
        }))
    };
    let operations = Vec::from_iter(sources.iter().map(call));
    let rules = Rules {
        consistency,
        key_bytes_max: 100,
        value_bytes_max: 16 << 20,
    };
    let context = Context {
        now_ms: 1_500,
        seed: 1,
        rules,
        reply_bytes_max: 64 << 20,
    };
    let batch = move |luau: &mut Luau| {
        let member = Member {
            operations: &operations,
            watch_holds: None,
        };
        operation::apply(&[member], None, context, luau)
    };
    let Applied { mut results, write } = Threads::new(Gauge::default()).run(batch).await.unwrap();
    (results.remove(0).unwrap(), write)
}

async fn reply(source: &str) -> Reply {
    run_in(Consistency::Strong, &[source]).await.0.remove(0)
}

/// Checks that the code is refused even within `pcall`, and that an earlier write is undone.
async fn check_refused(code: &str, expected: Reason) {
    let source = format!("redis.call('set', KEYS[1], 1) pcall(function() {code} end) return 1");
    let (replies, write) = run_in(Consistency::Strong, &[&source]).await;
    assert!(
        matches!(replies[0], Reply::Refusal(reason, _) if reason == expected),
        "{code}: {replies:?}"
    );
    assert_eq!(write, None, "{code}");
}

#[tokio::test]
async fn a_refusal_cannot_be_caught_and_undoes_the_scripts_writes() {
    for (code, reason) in [
        ("redis.pcall('get', 'other')", Reason::Keys),
        ("redis.pcall('mget', KEYS[1], 'other')", Reason::Keys),
        ("redis.pcall('flushdb')", Reason::Keys),
        ("redis.pcall('lpush', KEYS[1], 1)", Reason::Command),
        ("redis.pcall('eval', 'return 1', 0)", Reason::Command),
        ("cjson.encode({})", Reason::Command),
        ("loadstring('')", Reason::Command),
        ("redis.pcall('select', 1)", Reason::Database),
        ("local function f() return 1 + f() end f()", Reason::Command),
        (
            "local function f() string.gsub('a', 'a', f) end f()",
            Reason::Command,
        ),
        ("redis.pcall('setrange', KEYS[1], 2^24, 'x')", Reason::Limit),
    ] {
        check_refused(code, reason).await;
    }
}

#[tokio::test]
async fn the_time_limit_ends_loops_and_library_calls() {
    for code in [
        "while true do pcall(function() while true do end end) end",
        "string.find(('a'):rep(99), ('a*'):rep(20) .. 'b')",
        "string.find(('a'):rep(2^23), ('a'):rep(2^22) .. 'b', 1, true)",
        "local s, t = ('a'):rep(2^22), {} local u = {s .. 1, s .. 2} \
         for i = 1, 1e5 do t[i] = u[i % 2 + 1] end table.sort(t)",
    ] {
        check_refused(code, Reason::Limit).await;
    }
}

#[tokio::test]
async fn a_script_that_reaches_no_check_is_refused_and_the_rest_of_its_batch_runs() {
    let unchecked = format!(
        "redis.call('set', KEYS[1], 7) local s, x = ('1'):rep(1e6) {}",
        "x=-s ".repeat(12_000)
    );
    let increment = "return redis.call('incr', KEYS[1])";
    let (replies, _) = run_in(Consistency::Strong, &[increment, &unchecked, increment]).await;
    let expected = matches!(
        replies[..],
        [
            Reply::Integer(1),
            Reply::Refusal(Reason::Limit, _),
            Reply::Integer(2)
        ]
    );
    assert!(expected, "{replies:?}");
}

#[tokio::test]
async fn the_memory_limit_covers_the_script_its_commands_and_its_reply() {
    for code in [
        "string.rep('x', 2^27)",
        "xpcall(function() string.rep('x', 2^27) end, type)",
        "xpcall(error, function() string.rep('x', 2^27) end)",
        "redis.call('del', KEYS[1]) redis.call('sadd', KEYS[1], ('x'):rep(1e6)) \
         redis.call('srandmember', KEYS[1], -100000)",
        "local s = 'x' while true do s = s .. s end",
        "local s = ('x'):rep(2^24) redis.pcall('hmget', KEYS[1], s, s, s, s, s)",
    ] {
        check_refused(code, Reason::Limit).await;
    }
    for source in [
        "local t = {('x'):rep(999)} for _ = 1, 40 do t = {t, t} end return t",
        "local t = {} t[1] = t return t",
    ] {
        assert!(
            matches!(reply(source).await, Reply::Refusal(Reason::Limit, _)),
            "{source}"
        );
    }
}

#[tokio::test]
async fn a_script_over_the_tight_limits_runs_again_under_the_full_ones() {
    let source = "redis.call('incr', KEYS[1]) local _, s = pcall(string.rep, 'x', 2^24) \
                  return {#s, redis.call('incr', KEYS[1])}";
    assert_eq!(
        reply(source).await,
        Reply::Array([1 << 24, 2].map(Reply::Integer).into())
    );
}

#[tokio::test]
async fn deep_nesting_is_an_error() {
    for source in [
        format!("return {}1{}", "(".repeat(20_000), ")".repeat(20_000)),
        format!("return {}{}", "{".repeat(990), "}".repeat(990)),
        format!(
            "{}error(){}",
            "if KEYS then ".repeat(490),
            " end".repeat(490)
        ),
        format!("return x{}", "+x".repeat(30_000)),
        format!("return x{}", ".x".repeat(30_000)),
        format!("return x{}", "()".repeat(30_000)),
        format!(
            "{} {}",
            "return function() ".repeat(2_000),
            "end ".repeat(2_000)
        ),
        "local function f() return 1 + f() end f()".into(),
        "local function f() string.gsub('a', 'a', f) end f()".into(),
        "string.find(('a'):rep(999), ('a?'):rep(999))".into(),
        "\x1bLua".into(),
        "\x06\x03\x00".into(),
    ] {
        let reply = reply(&source).await;
        assert!(
            matches!(reply, Reply::Error(_) | Reply::Refusal(..)),
            "{source:.40}: {reply:?}"
        );
    }
}

#[tokio::test]
async fn scripts_can_reach_no_table_that_a_later_one_shares() {
    let walk = "
        local seen, count = {[KEYS] = true, [ARGV] = true}, 0
        local function visit(t)
            if type(t) ~= 'table' or seen[t] then return end
            seen[t], count = true, count + 1
            assert(not pcall(rawset, t, 'x', 1) and not pcall(setmetatable, t, {}))
            visit(getmetatable(t))
            for _, value in pairs(t) do visit(value) end
        end
        visit(_G) visit(getmetatable(''))
        return count";
    assert_matches!(reply(walk).await, Reply::Integer(9..));
    for name in [
        "require", "getfenv", "setfenv", "debug", "io", "print", "newproxy",
    ] {
        let reply = reply(&format!("return {name}")).await;
        assert_matches!(&reply, Reply::Error(why) if why.contains("nonexistent"));
    }
    let seeded = "math.randomseed(1) KEYS[2] = 1 return math.random(2^30)";
    let next = "return {#KEYS, math.random(2^30)}";
    let (after_seeded, _) = run_in(Consistency::Strong, &[seeded, next]).await;
    let (after_other, _) = run_in(Consistency::Strong, &["return", next]).await;
    assert_eq!(after_seeded[1], after_other[1]);
}

#[tokio::test]
async fn in_an_lww_bucket_only_a_script_that_writes_is_refused() {
    let sources = [
        "return redis.call('exists', KEYS[1])",
        "redis.call('set', KEYS[1], 1)",
    ];
    let (replies, write) = run_in(Consistency::Lww, &sources).await;
    assert_matches!(
        replies[..],
        [Reply::Integer(0), Reply::Refusal(Reason::Mode, _)]
    );
    assert_eq!(write, None);
    assert!(run_in(Consistency::Approximate, &sources).await.1.is_some());
}

#[tokio::test]
async fn only_the_concatenation_operator_is_rewritten() {
    let source = r#"-- it's
        --[==[ ]] " ]==] local function f(...) return ... end
        return f'a..\'' .. "..\\"..[[..]]..[=[]]..]=] .. 1/3"#;
    assert_eq!(
        reply(source).await,
        Reply::bulk(r"a..'..\..]]..0.33333333333333")
    );
}
