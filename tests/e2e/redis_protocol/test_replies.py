"""Seeded random commands get the same replies from the proxy as from a real server."""

import random
import shutil
import time
from itertools import cycle

import pytest
from cluster import Cluster
from redis_proxy import Connection, Error, Proxy, create_buckets
from redis_server import Redis, valkey

# Expiry times are whole hours apart, so that elapsed time changes no comparison.
HOUR = 3600
LATER = (int(time.time()) // HOUR + 1000) * HOUR + HOUR // 2
KEYS = ["a", "b", "ab", b"\xff\r\n"]
FIELDS = ["f", "g", "", b"\0"]
NUMBERS = [0, 1, -1, 7, "007", "+1", " 1", "-0", "1.5", "x", "", 2**63 - 1, -(2**63), 2**63]
VALUES = [*NUMBERS, 10, 20, b"\xffQRESP\0h\0\0\0\x01a\0\0\0\0", b"\xffQ"]
PATTERNS = ["*", "a*", "?", "[a-b]", "[^a]*", "a\\b", "*b", "[b-a]b", "[ab"]
SCRIPTS = [
    "return math.fmod(redis.call('INCRBY', KEYS[1], ARGV[1]), 1000) / 2 .. ''",
    "return {redis.call('GET', KEYS[1]), 1.9, true, 'x', false, nil, 1}",
    "return redis.pcall('HSET', KEYS[1], 'f', 10 / 2)",
    "local r = redis.pcall('HINCRBY', KEYS[1], 'f', 1) return type(r) == 'table' and r.err ~= nil",
    "redis.call('SET', KEYS[1], 2^40) return redis.call('HGET', KEYS[1], 'f')",
    "return #redis.call('HGETALL', KEYS[1])",
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
    "return redis.call('SET', unpack({KEYS[1], tostring((tonumber(ARGV[1]) or 3) * 2), 'XX'}))",
    "return redis.call('TYPE', KEYS[1]).ok .. string.format(' %d %s', 7 / 2, 4 / 2)",
    "return #ARGV[1] * 5000000000 * 5000000000 .. ' ' .. tostring(tonumber(ARGV[1] .. 'inf') or tonumber('-inf'))",
    "return redis.error_reply('MINE failed')",
    "return {redis.status_reply('fine'), redis.sha1hex(ARGV[1])}",
]
TWO_KEY_SCRIPTS = [
    "return redis.call('RENAME', KEYS[1], KEYS[2])",
    "return redis.call('MGET', KEYS[2], KEYS[1])",
    "redis.call('SET', KEYS[1], 5) return redis.call('HLEN', KEYS[2])",
    "return redis.call('SET', KEYS[2], redis.call('GETDEL', KEYS[1]) or 1, 'KEEPTTL')",
]


class Commands:
    def __init__(self, seed, is_valkey):
        # Redis checks the expiry of GETEX only for a string, and Valkey always.
        self.getex_options = "PERSIST NX" + " EX PX EXAT PXAT" * is_valkey
        self.random = random.Random(seed)
        self.hours = cycle(self.random.sample(range(1, 1_000_000), 500_000))

    def some(self, items, most=3):
        return self.random.choices(items, k=self.random.randint(1, most))

    def amount(self, unit):
        seconds = next(self.hours) * HOUR + (LATER if unit.endswith("AT") else 0)
        valid = seconds * 1000 if unit.startswith("P") else seconds
        return self.random.choice([valid] * 8 + [0, -1, "x", 1 if unit.endswith("AT") else -5])

    def options(self, words):
        chosen = self.random.choices(words.split(), k=self.random.choice([0, 1, 1, 2, 3]))
        timed = ([word, self.amount(word)] if word[:2] in ("EX", "PX") else [word.lower()] for word in chosen)
        return [part for parts in timed for part in parts]

    def on_key(self, key):
        pick = self.random.choice
        expire = pick(["EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT"])
        pairs = [part for field in self.some(FIELDS) for part in (field, pick(VALUES))]
        without_arguments = "GET GETDEL STRLEN INCR DECR TYPE PERSIST TTL PTTL EXPIRETIME PEXPIRETIME DEL HLEN"
        name, *arguments = pick(
            [
                ["SET", pick(VALUES), *self.options("NX XX GET KEEPTTL EX PX EXAT PXAT BAD")],
                ["GETEX", *self.options(self.getex_options)],
                ["GETEX", "EX", next(self.hours) * HOUR],
                [expire, self.amount(expire), *self.options("NX XX GT LT")],
                pick([["SETEX", self.amount("EX"), "v"], ["PSETEX", self.amount("PX"), "v"]]),
                [pick(["SETNX", "GETSET", "APPEND", "INCRBY", "DECRBY"]), pick(VALUES)],
                [pick(without_arguments.split())],
                [pick(without_arguments.split())],
                ["DEL"],
                [pick(["HSET", "HMSET"]), *pairs],
                [pick(["HSETNX", "HINCRBY"]), pick(FIELDS), pick(VALUES)],
                [pick(["HGET", "HEXISTS", "HSTRLEN"]), pick(FIELDS)],
                [pick(["HMGET", "HDEL"]), *self.some(FIELDS)],
                [pick(["HGETALL", "HKEYS", "HVALS"])],
                ["EVAL"],
            ]
        )
        if name == "EVAL":
            return ["EVAL", pick(SCRIPTS), 1, key, pick([1, 7, 10, "x"])]
        command = [name, key, *arguments]
        return command[:-1] if self.random.random() < 0.02 else command

    def on_keys(self) -> list[object]:
        pick = self.random.choice
        pairs = [part for key in self.some(KEYS) for part in (key, pick(VALUES))]
        commands: list[list[object]] = [
            [pick(["MGET", "DEL", "UNLINK", "EXISTS"]), *self.some(KEYS)],
            [pick(["MSET", "MSETNX"]), *pairs],
            [pick(["RENAME", "RENAMENX"]), pick(KEYS), pick(KEYS)],
            ["EVAL", pick(TWO_KEY_SCRIPTS), 2, pick(KEYS), pick(KEYS)],
        ]
        return commands[self.random.randrange(len(commands))]

    def batch(self):
        pick, key = self.random.choice, self.random.choice(KEYS)
        on_key = [self.on_key(key) for _ in range(self.random.randint(0, 4))]
        kind = pick([[], ["TYPE", "hash"], ["TYPE", "string"]])
        end = [pick(["EXEC"] * 5 + ["DISCARD"])]
        return pick(
            [
                *[on_key] * 4,
                [self.on_key(pick(KEYS)) for _ in range(4)],
                [["MULTI"], *on_key, ["PING"], end],
                [["MULTI"], *(self.on_key(pick(KEYS)) for _ in range(3)), ["MGET", *KEYS], end],
                [["WATCH", key], pick([["GET", key], ["SET", key, next(self.hours)]]), ["MULTI"], *on_key, end],
                *([self.on_keys()] for _ in range(3)),
                [["MULTI"], self.on_key(key), self.on_keys(), self.on_key(pick(KEYS)), end],
                [["WATCH", *self.some(KEYS)], ["SET", key, next(self.hours)], ["MULTI"], self.on_keys(), end],
                [["KEYS", pick(PATTERNS)], ["DBSIZE"]],
                [["SCAN", 0, "MATCH", pick(PATTERNS), "COUNT", 1000, *kind]],
                [pick([["EXEC"], ["DISCARD"], ["ECHO", key], ["PING", key], ["UNWATCH"], ["NOSUCH"], ["FLUSHDB"]])],
            ]
        )


def comparable(name, reply):
    """Without the wording of errors, the order of unordered replies, and elapsed time."""
    if isinstance(reply, Error):
        return Error(reply.code)
    if name in ("TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME") and reply > 0:
        return pytest.approx(reply, abs=600_000 if name[0] == "P" else 600)
    if name == "HGETALL" and isinstance(reply, list):
        return sorted(zip(reply[::2], reply[1::2], strict=True))
    if name == "SCAN":
        return [reply[0], sorted(reply[1])]
    return sorted(reply) if name in ("KEYS", "HKEYS", "HVALS") else reply


def replies(connection, batch):
    seen, queued = [], []
    for (name, *_), reply in zip(batch, connection.pipeline(batch), strict=True):
        if reply == "QUEUED":
            queued.append(name)
        elif name == "EXEC" and isinstance(reply, list):
            seen.append([comparable(*it) for it in zip(queued, reply, strict=True)])
        else:
            seen.append(comparable(name, reply))
    return seen


def same(one, other):
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(same, one, other, strict=True))
    return getattr(one, "expected", one) == other


@pytest.fixture(scope="module")
def proxy():
    with Cluster(1) as cluster:
        create_buckets(cluster, "data", "loose")
        with Proxy(cluster.endpoints, "--database=0=data", "--database=1=loose,independent-keys") as proxy:
            yield proxy


@pytest.mark.parametrize(("protocol", "database"), [(2, 1), (3, 0)])
@pytest.mark.parametrize(("server", "batches"), [("redis", 600), pytest.param("valkey", 8000, marks=pytest.mark.long)])
def test_random_commands_get_the_same_replies(proxy, server, batches, protocol, database):
    program = valkey() if server == "valkey" else shutil.which("redis-server")
    if not program:
        pytest.skip("needs redis-server, and micromamba to install Valkey")
    commands = Commands(protocol, server == "valkey")
    with Redis(program) as real, Connection(real.port) as theirs, proxy.connect() as ours:
        for connection in (theirs, ours):
            connection.pipeline([["HELLO", protocol], ["SELECT", database], ["FLUSHDB"]])
        for _ in range(batches):
            batch = commands.batch()
            actual, expected = replies(ours, batch), replies(theirs, batch)
            assert same(actual, expected), f"{batch}\nproxy: {actual}\nreal:  {expected}"
