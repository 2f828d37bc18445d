"""Seeded random Redis commands whose replies do not depend on timing."""

from __future__ import annotations

import random

# Absolute expiry times are in the past or from 2100 on. Relative ones end well before 2100.
FAR_SECONDS = 4_102_444_800
# Any two relative expiry times differ by more than the duration of a test.
TTL_STEP_SECONDS = 2_000
LOOKS_LIKE_A_HASH = "\xc1annulet.redis\0\1h\xdf\0\0\0\1\xc4\1f\xc4\1v"
EXTREMES = [str(2**63 - 1), str(-(2**63)), str(2**63)]

# In a template, each lower-case word stands for a random choice.
WORDS = {
    "key": ["a", "b", "ab", "a*", "\0\r\n"],
    "hash": ["h", "h", "h]", "a"],
    "set": ["s", "s", "h]", "a"],
    "any": ["a", "b", "ab", "h", "h]", "s"],
    "field": ["f", "a", "ab", "7", "\xff"],
    "value": ["", "0", "1", "-7", "41", "007", "-0", " 1", "x\r\ny", LOOKS_LIKE_A_HASH, *EXTREMES],
    "integer": ["0", "1", "2", "-3", "100", "+1", "1.0", "", *EXTREMES],
    "index": ["0", "1", "2", "5", "-1", "-2", "-5", "-100", "40", "x"],
    # Binary fractions, which Valkey's `long double` adds without rounding.
    "float": ["1", "0.5", "-0.25", "1e3", "-1.5E1", "+2.125", ".5", "inf", "nan", "1x"],
    "at": [str(FAR_SECONDS + seconds) for seconds in range(3)] + ["1"],
    "at_ms": [str(FAR_SECONDS * 1000 + ms) for ms in (0, 499, 500, 1000)] + ["1"],
    "bad_ttl": ["0", "-1", "x", str(2**63 - 1)],
    "when": ["NX", "xx", "GT", "lt"],
    "option": ["NX", "xx", "GET", "KeepTTL"],
    "script": [
        "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])",
        "return {redis.pcall('incrby', KEYS[1], ARGV[1]), redis.call('type', KEYS[1])}",
        "redis.call('set', KEYS[1], ARGV[1], 'keepttl') return redis.call('incr', KEYS[1])",
        "return {redis.call('hset', KEYS[1], 'f', ARGV[1]), redis.call('hgetall', KEYS[1])}",
        "return redis.call('msetnx', KEYS[1], ARGV[1]) + #redis.call('mget', KEYS[1], KEYS[1])",
    ],
}
LWW = """
    GET any; GET key; MGET any key key; STRLEN any; GETRANGE key index index; SUBSTR key index index
    SET key value; SET any value EX ttl; SET key value px ttl_ms; SET key value EXAT at
    SET key value PXAT at_ms; SET key value EX bad_ttl; SET key value EX ttl PX ttl_ms
    SETEX key ttl value; PSETEX key ttl_ms value; SETEX key bad_ttl value; SET key value EX
    MSET key value key value; MSET key value key; DEL any; UNLINK any key key
    GETEX any; GETEX any PERSIST; GETEX any EX ttl; GETEX key PXAT at_ms; GETEX key option
    EXISTS any key key; TOUCH any key; TYPE any; TTL any; PTTL any; EXPIRETIME any; PEXPIRETIME any
    EXPIRE any ttl; PEXPIRE any ttl_ms when; EXPIREAT any at; PEXPIREAT any at_ms when
    EXPIREAT any at when when; EXPIRE any bad_ttl; PERSIST any; KEYS pattern; DBSIZE
    SCAN 0 COUNT 0; SCAN X; HGET hash field; HGETALL hash; PING; ECHO value; GET key key
"""
MODIFYING = """
    SET any value option; SET key value option option; SET key value option EX ttl
    SET key value option PXAT at_ms; SETNX any value; GETSET any value; GETDEL any
    DELIFEQ any value; APPEND any value; SETRANGE key index value; RENAME any any; RENAMENX any any
    INCR any; DECR key; INCRBY key integer; DECRBY key integer; INCRBYFLOAT N float
    HSET hash field value; HSET hash field value field value; HMSET hash field value field value
    HSET hash field value field; HSETNX hash field value; HDEL hash field field; HLEN hash
    HMGET hash field field; HKEYS hash; HVALS hash; HEXISTS hash field; HSTRLEN hash field
    HINCRBY hash field integer; HINCRBYFLOAT hash N float; HSCAN hash 0 MATCH pattern
    HSCAN hash 0 NOVALUES; HSET ONE F value; HRANDFIELD ONE; HRANDFIELD ONE index WITHVALUES
    SADD set field; SADD set field value field; SREM set field field; SCARD set; SMEMBERS set
    SISMEMBER set field; SMISMEMBER set field value; SSCAN set 0 MATCH pattern; MSETNX any value
    SADD SOLE M; SPOP SOLE; SPOP SOLE index; SRANDMEMBER SOLE; SRANDMEMBER SOLE index
    EVAL script 1 any value; EVAL script 1 key integer; EVAL_RO script 1 any value
"""
ON_WATCHED_KEY = ["GET W", "SET W value", "APPEND W X", "EXPIRE W ttl", "INCR W", "DEL W", "TTL W"]


class Sequences:
    def __init__(self, seed: str, mode: str) -> None:
        self._random = random.Random(seed)
        self._can_watch = mode == "strong"
        text = LWW if mode == "lww" else LWW + MODIFYING
        self._templates = [one for one in text.replace("\n", ";").split(";") if one.strip()]
        self._ttl_steps = self._random.sample(range(1, 100_000), 20_000)

    def next(self) -> list[list[str]]:
        """Returns one command, or one transaction."""
        choose, draw = self._random.choices, self._random.random()
        if draw < 0.8:
            templates = choose(self._templates)
        elif draw < 0.805:
            templates = ["FLUSHDB"]
        elif draw < 0.85 and self._can_watch:
            between, queued = (
                choose(ON_WATCHED_KEY, k=self._random.randrange(3)) for _ in range(2)
            )
            templates = ["WATCH W", *between, "MULTI", *queued, "EXEC"]
        else:
            queued = choose(self._templates, k=self._random.randrange(8))
            templates = ["MULTI", *queued, *choose(["EXEC", "DISCARD"], [9, 1])]
        return [[self._fill(word) for word in template.split()] for template in templates]

    def _fill(self, word: str) -> str:
        if word in ("ttl", "ttl_ms"):
            return str(self._ttl_steps.pop() * TTL_STEP_SECONDS * (1 if word == "ttl" else 1000))
        if word == "pattern":
            parts = [*"aabh***?[]^\\", "[a-h]", "[^a]"]
            return "".join(self._random.choices(parts, k=self._random.randrange(5)))
        return self._random.choice(WORDS.get(word, [word]))
