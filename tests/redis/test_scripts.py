"""Lua scripts and hot keys. The gateway's unit tests cover the sandbox."""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis

from harness import Cluster, wait_for
from load import await_increase, repeating
from servers import SEED, Server, create_bucket, run_gateway
from wire import connect, without_location

# One script per line. Each runs with one key and the argument `a1`.
SCRIPTS = r"""
return {1, 2.9, -2.9, true, false, 'a\0b', {}, {{ok='x'}}, 2^53, 0/0, 1/0, -1e300, nil, 1}
return function() end
return {err='a\r\nb\n'}
return {ok='a\r\nb'}
return {KEYS[1], ARGV[1], #KEYS, #ARGV, _VERSION, redis.REDIS_VERSION, redis.replicate_commands()}
return {redis.error_reply(''), redis.error_reply('-a'), redis.error_reply('a b')}
return {redis.error_reply(1), redis.status_reply(), redis.status_reply('fine')}
return {redis.sha1hex(''), redis.sha1hex(1/3), redis.log(redis.LOG_WARNING, 'x')}
return {redis.pcall(), redis.pcall('get'), redis.pcall('get', {}), redis.pcall('get', true)}
return {redis.call('ping'), redis.call('get', KEYS[1]) == false, #redis.call('time')}
redis.call('set', KEYS[1], 'x') return {pcall(redis.call, 'incr', KEYS[1])}
redis.call('set', KEYS[1], 'kept') redis.call('incr', KEYS[1])
redis.call('sadd', KEYS[1], 'm') return redis.call('smembers', KEYS[1])
redis.call('set', KEYS[1], 1, 'px', 1e7) return redis.call('pttl', KEYS[1]) > 9e6
redis.sha1hex()
error('x')
error()
error({err='MY x'})
error({})
return undefined
defined = 1
redis.call = nil
return {xpcall(function() error({1}) end, function(problem) return problem[1] + 1 end)}
return {tonumber('0x10'), tonumber(' 1e2 '), '10' + 1, -7 % 3, math.mod(7, 3), math.pow(2, 10)}
return {string.format('%d %5.2f %s %q%% %x', 3, 1/3, 1/3, 'a', 255), ('%s'):format(1e15)}
return {string.len(1/3), string.sub(1e15, 1), string.match(2/3, '%d+$'), ('a'):gsub('a', 1/3)}
return {table.concat({1/3, 'a', 1e15}, 0.1), table.concat({1, 2, 3}, ',', 2), unpack({1, 2})}
local t = {3, 1, 2} table.sort(t) table.insert(t, 1, table.getn(t)) return t
local o = setmetatable({}, {__concat = function(a, b) return a .. '!' end}) return 'a' .. 'b' .. o
math.randomseed(1798714800123) return {math.random(1e9), math.random(-5, 9999999999)}
math.randomseed(-7.5) return {math.random(9), tostring(math.random()), pcall(math.random, 0) or 0}
return {string.sub('hello', 2, 2^32), string.find('ab', 'b', -2^40), string.byte('ab', 1, 2^32)}
return {'a\x41', 'a\z b', '\u{41}', 'C:\users\xavier', '\\x41'}
return {(('a.b'):gsub('%.', '%-%%%0')), (('a'):gsub('a', {a = 1e15}))}
return (('a'):gsub('a', function() return 1/3 end))
local n = 0 table.foreach({1, 2}, function(_, v) n = n + v end) return n
return {table.foreachi({4, 5}, math.max), string.gfind('a b', '%a')()}
return {_G.KEYS[1], rawget(_G, 'ARGV')[1], type(rawget(_G, 'redis'))}
local __concat = 'mine' return 'a' .. 'b'
return redis.call('select', 0)
""".strip().splitlines()
CONVERT = """
local x = tonumber(ARGV[1]) * ARGV[2]
redis.call('set', KEYS[1], x)
return {redis.call('get', KEYS[1]), tostring(x), x .. ':' .. -x, x}
"""
LIMITER = """
local count = redis.call('incr', KEYS[1])
if count == 1 then redis.call('expire', KEYS[1], 3600) end
return count
"""


def test_replies_equal_valkeys(gateway: Server, valkey: Server) -> None:
    commands = []
    for script in SCRIPTS:
        commands += [["EVAL", script, "1", "k", "a1"], ["TYPE", "k"], ["DEL", "k"]]
    sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
    lines = [
        "EVAL x -1",
        "EVAL x 2 a",
        "EVAL x y",
        "SCRIPT KILL",
        "SCRIPT EXISTS",
        "SCRIPT FLUSH x",
    ]
    commands += [line.split() for line in lines]
    commands += [["SCRIPT", "LOAD", "return 1"], ["EVALSHA", sha.upper(), "0"]]
    commands += [["SCRIPT", "EXISTS", sha, "x"], ["SCRIPT", "FLUSH"], ["SCRIPT", "EXISTS", sha]]
    for shebang in ("lua flags=no-writes,allow-oom", "lua flags=x", "lua a=b", "js"):
        commands += [["EVAL", f"#!{shebang}\nreturn redis.call('del', KEYS[1])", "1", "k"]]
    with connect(gateway) as ours, connect(valkey) as theirs:
        for command, our, their in zip(commands, ours(commands), theirs(commands), strict=True):
            assert without_location(our) == without_location(their), command


def test_numbers_are_converted_as_by_valkey(gateway: Server, valkey: Server) -> None:
    chance = random.Random(SEED)
    numbers = ["0", "-0", "0.1", "4611686018427387904", "1e20", "1e-7", "0.000001234", "1e308"]
    for _ in range(500):
        digits = chance.randrange(10 ** chance.randint(1, 17))
        numbers.append(f"{chance.choice('+-')}{digits}e{chance.randint(-22, 8)}")
    commands = [["EVAL", CONVERT, "1", "k", x, factor] for x in numbers for factor in ("1", "10")]
    with connect(gateway) as ours, connect(valkey) as theirs:
        for command, our, their in zip(commands, ours(commands), theirs(commands), strict=True):
            assert our[1][1:] == their[1][1:], command
            # Several texts of 16 or 17 digits can mean the same number.
            (_, our_text), (_, their_text) = our[1][0], their[1][0]
            assert float(our_text) == float(their_text), command
            assert our_text == their_text or sum(map(str.isdigit, their_text)) > 15, command


def test_an_invalid_script_is_not_loaded(server: Server) -> None:
    with server.client() as client:
        with pytest.raises(redis.ResponseError, match=r"Error compiling script .* user_script:2:"):
            client.script_load("\nreturn (")
        assert client.script_exists(client.register_script("\nreturn (").sha) == [False]


def test_a_slow_script_delays_only_its_own_key(gateway: Server) -> None:
    slow: list[Any] = []
    with connect(gateway) as pipeline, gateway.client() as client:
        endless = [["EVAL", "while true do end", "1", "slow"]]
        with repeating([lambda: slow.extend(pipeline(endless))]):
            await_increase("a slow script", lambda: [len(slow)])
            for _ in range(20):
                client.eval(LIMITER, 1, "fast")
            # In turns with the slow scripts, each would have waited for one.
            assert len(slow) < 10
    assert "processor time" in slow[0][1]


def test_scripts_that_cannot_be_interrupted_are_refused_and_free_their_threads(
    gateway: Server,
) -> None:
    unchecked = "redis.call('set', KEYS[1], 1) local s, x = ('1'):rep(1e6) " + "x=-s " * 12_000

    def run(key: str) -> Any:
        with connect(gateway) as pipeline:
            return pipeline([["EVAL", unchecked, "1", key], ["EXISTS", key]])

    with ThreadPoolExecutor(8) as pool, gateway.client() as client:
        for (_, error), exists in pool.map(run, "abcdefgh"):
            assert ("processor time" in error, exists) == (True, (":", "0"))
        assert client.eval(LIMITER, 1, "fast") == 1
    assert gateway.metric("abandoned_scripts") >= 8
    gateway.process.kill()


def test_each_missing_feature_and_unwatched_key_is_logged_and_counted(gateway: Server) -> None:
    names = ["lindex", "zcard", "xlen"]
    scripts = [["EVAL", f"return redis.call('{name}', KEYS[1])", "1", "k"] for name in names]
    with connect(gateway) as pipeline:
        pipeline([*scripts, *scripts, ["WATCH", "a"], ["MULTI"], ["INCR", "b"], ["EXEC"], ["PING"]])
    wait_for("seven refusals", lambda: gateway.metric("refusals_total{.*}") == 7)
    errors = gateway.log.with_suffix(".err")
    wait_for("the last refusal in the log", lambda: "watched key" in errors.read_text())
    log = errors.read_text()
    assert [log.count(text) for text in [*names, "watched key"]] == [1, 1, 1, 1]


@pytest.mark.parametrize("kind", ["transaction", "script", "mixed"])
def test_200_connections_count_exactly_on_one_key(cluster: Cluster, kind: str) -> None:
    transaction = [["MULTI"], ["INCR", "k"], ["EXPIRE", "k", "3600"], ["EXEC"]]
    kinds = {"transaction": transaction, "script": [["EVAL", LIMITER, "1", "k"]]}
    kinds["plain"] = [["INCR", "k"]]

    def count(number: int) -> list[int]:
        commands = kinds.get(kind) or list(kinds.values())[number % 3]
        with connect(gateways[number % 2]) as pipeline:
            replies = [pipeline(commands)[-1] for _ in range(5)]
        assert [reply for reply in replies if reply[0] == "-"] == []
        return [int(reply[1][0][1] if reply[0] == "*" else reply[1]) for reply in replies]

    database = f"--db=0={create_bucket(cluster)}"
    with (
        run_gateway(cluster, database, timeout=None) as first,
        run_gateway(cluster, database, timeout=None) as second,
        ThreadPoolExecutor(200) as pool,
    ):
        gateways = [first, second]
        counts = [one for counts in pool.map(count, range(200)) for one in counts]
    assert sorted(counts) == list(range(1, 1001))
