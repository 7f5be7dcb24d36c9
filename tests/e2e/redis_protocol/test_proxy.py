"""The proxy's refusals, limits, users, TLS and shutdown, and how it shares data with other clients."""

import json
import re
import resource
import shutil
import signal
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from select import select

import pytest
from cluster import Cluster, binary, free_port
from redis_proxy import Connection, Error, Null, Proxy, create_buckets, encode
from redis_server import Redis, wait_until

DATABASES = ["--database=0=ordered", "--database=1=loose,independent-keys"]


def quorate(cluster, line, *words, code=0, **variables):
    variables["QUORATE_URL"] = f"quorate://{cluster.endpoints}?timeout=60s"
    command = [binary(), *line.split(), *map(str, words)]
    ran = subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=90)
    assert ran.returncode == code, ran.stderr
    return ran.stderr if code else ran.stdout.strip()


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        create_buckets(cluster, "ordered", "loose")
        yield cluster


@pytest.fixture
def proxy(cluster):
    with Proxy(cluster.endpoints, *DATABASES) as proxy:
        yield proxy


@pytest.fixture
def call(proxy):
    with proxy.connect() as connection:
        assert connection.pipeline([["SELECT", 1], ["FLUSHDB"], ["SELECT", 0], ["FLUSHDB"]]) == ["OK"] * 4
        yield connection


def test_what_is_not_supported_is_refused_counted_and_logged(proxy, call):
    assert call.pipeline([["MULTI"], ["DEL", *range(101)], ["EXEC"]])[-1].code == "ERR"
    call("SELECT", 1)
    for command in (
        ["LPUSH", "a", 1],
        ["WATCH", *range(101)],
        ["EVAL", "redis.call('SET', 'a', 1) redis.pcall('SET', 'b', 1)", 1, "a"],
        ["SET", "", 1],
        ["SET", "k" * 1025, 1],
        ["SET", "a", 1, "EX", 10**12],
        ["SELECT", 2],
    ):
        assert call(*command).code == "ERR", command
    call("SELECT", 1)
    assert call.pipeline([["MULTI"], ["SET", "a", 1], ["EXEC"]])[-1].code == "EXECABORT", "its WATCH was refused"
    again = [["WATCH", "a"], ["WATCH", *range(100)], ["WATCH", "a"], ["MULTI"], ["SET", "a", 1], ["EXEC"]]
    assert call.pipeline(again)[-1] == Null("*"), "a change before the last WATCH would go unnoticed"
    assert call.pipeline([["SET", "a", 1], ["DEL", "a", ""], ["DEL", "a"]])[2] == 1
    assert call.pipeline([["WATCH", "a"], ["SELECT", 0], ["MULTI"], ["SET", "a", 1], ["EXEC"]])[-1].code == "ERR"
    assert call.pipeline([["DBSIZE"], ["SELECT", 1], ["DBSIZE"]]) == [0, "OK", 0]
    counts = [proxy.metric(f'refusals_total{{command="{name}"}}') for name in ("lpush", "exec", "set")]
    assert counts == [1, 2, 3]
    wait_until(lambda: "lpush" in proxy.log().lower())


def test_native_clients_share_strings_and_break_watches(cluster, call):
    call("SET", "k", "redis", "PX", 600_000)
    assert quorate(cluster, "kv get k --bucket ordered") == "redis"
    call("WATCH", "k")
    quorate(cluster, "kv put k native --bucket ordered")
    assert call.pipeline([["MULTI"], ["SET", "k", 1], ["EXEC"], ["GET", "k"]])[2:] == [Null("*"), b"native"]
    with Connection(call.socket.getpeername()[1]) as other:
        call("WATCH", "brief")
        assert other.pipeline([["MULTI"], ["INCR", "brief"], ["DEL", "brief"], ["EXEC"]])[-1] == [1, 1]
    assert call.pipeline([["MULTI"], ["EXEC"], ["EXISTS", "brief"]])[1:] == [Null("*"), 0]
    call.pipeline([["SET", "k", 1, "PX", 500], ["WATCH", "k"]])
    was_present = call("EXISTS", "k")
    wait_until(lambda: not call("EXISTS", "k"))
    assert call.pipeline([["MULTI"], ["EXEC"]])[1] == Null("*") or not was_present


def test_a_value_past_the_limit_fails_alone(call):
    replies = call.pipeline([["SET", "k", "a"], ["APPEND", "k", "x" * 2**20], ["APPEND", "k", "b"], ["GET", "k"]])
    assert (replies[0], replies[1].code, replies[2:]) == ("OK", "ERR", [2, b"ab"])


def test_a_refused_transaction_does_not_hide_the_key_from_its_round(cluster, proxy, call):
    call("SET", "k", 1000)
    with proxy.connect() as first, proxy.connect() as last:
        call.pipeline([["MULTI"], ["SET", "k", "x" * 2**20], *[["GET", "k"]] * 33])
        # The first command occupies the key's queue, so the other two share a round. Each PING shows that the command
        # behind it has arrived.
        with cluster.nodes[0].frozen():
            first.socket.sendall(encode(["PING"]) + encode(["GET", "k"]))
            assert first.reply() == "PONG"
            call.socket.sendall(encode(["EXEC"]))
            assert last("PING") == "PONG"
            last.socket.sendall(encode(["PING"]) + encode(["INCR", "k"]))
            assert last.reply() == "PONG"
        assert "32 MiB" in call.reply().text
        assert (first.reply(), last.reply()) == (b"1000", 1001)


def test_replies_that_wait_in_pipelines_count_against_the_memory_limit(proxy, call):
    call("SET", "k", "x" * 2**20)
    with ExitStack() as stack:
        # Each has 32 MiB of unread replies, and 64 more in its pipeline.
        for _ in range(8):
            stack.enter_context(proxy.connect()).socket.sendall(encode(["GET", "k"]) * 128)
        wait_until(lambda: "fill the proxy's memory" in proxy.log())
        assert proxy.metric("buffered_bytes") < 550 * 2**20
        assert call.pipeline([["SET", "small", 1], ["GET", "small"]]) == ["OK", b"1"]
    wait_until(lambda: proxy.metric("buffered_bytes") == 0)


@pytest.mark.long
def test_a_reply_that_does_not_fit_says_whether_its_command_has_written(proxy, call):
    call("SET", "k", "x" * 2**20)
    reads = [["GET", "k"]] * 20
    with ExitStack() as stack:
        # Unfinished requests, which leave 16 MiB of the limit.
        for _ in range(16):
            stack.enter_context(proxy.connect()).socket.sendall(encode(["ECHO", "x" * 31 * 2**20])[:-2])
        wait_until(lambda: proxy.metric("buffered_bytes") > 495 * 2**20)
        assert call.pipeline([["MULTI"], *reads, ["EXEC"]])[-1].code == "OOM"
        assert call.pipeline([["MULTI"], *reads, ["SET", "k", 1], ["EXEC"]])[-1].code == "INDOUBT"
        assert call("GET", "k") == b"1"


def test_a_scan_continues_at_any_proxy_and_flushdb_honors_protection(cluster, call):
    keys = {b"k%d" % number for number in range(450)}
    call.pipeline([["SELECT", 1], *(["SET", key, 1] for key in keys)])
    with Proxy(cluster.endpoints, "--database=0=loose") as other, other.connect() as second:
        cursor, found = b"0", []
        for connection in [call, second] * 3:
            cursor, page = connection("SCAN", cursor)
            found += page
            assert int(cursor) < 2**53
            if cursor == b"0":
                break
    assert (cursor, sorted(found)) == (b"0", sorted(keys))
    quorate(cluster, "bucket set loose --deletion-protection on")
    assert "protection" in call("FLUSHDB").text
    quorate(cluster, "bucket set loose --deletion-protection off")
    assert call("DBSIZE") == len(keys)


def test_counters_and_locks_are_exact_across_proxies(cluster, proxy, call):
    def work(port):
        with Connection(port) as connection:
            return connection("SET", "lock", port, "NX"), [connection("INCR", "count") for _ in range(25)]

    with Proxy(cluster.endpoints, *DATABASES) as other, ThreadPoolExecutor(8) as pool:
        results = list(pool.map(work, [proxy.port, other.port] * 4))
    assert [lock for lock, _ in results].count("OK") == 1
    assert sorted(total for _, totals in results for total in totals) == list(range(1, 201))


def test_requests_replies_and_connections_are_bounded(cluster, proxy, call):
    for request in (b"*1\r\n$33554433\r\n", b"*99999999\r\n", b"POST / HTTP/1.1\r\nSET k 1\r\n"):
        with proxy.connect() as connection:
            connection.socket.sendall(b"PING\r\n" + request)
            assert (connection.reply(), connection.reply().text[:18]) == ("PONG", "ERR Protocol error")
            with pytest.raises(ConnectionError):
                connection.reply()
    call("SET", "k", "x" * 2**20)
    assert "32 MiB" in call("MGET", *["k"] * 33).text
    assert "32 MiB" in call.pipeline([["MULTI"], ["SET", "k", "y" * 2**20], *[["GET", "k"]] * 33, ["EXEC"]])[-1].text
    slow = ["EVAL", "while true do end", 1, "k"]
    assert "ran for more" in call.pipeline([["MULTI"], ["DEL", "k"], *[slow] * 500, ["EXEC"]])[-1].text
    assert call("GET", "k")[:1] == b"x"
    # More than the sockets hold in either direction, before any reply is read.
    assert call.pipeline([["ECHO", "x" * 2**20]] * 24) == [b"x" * 2**20] * 24
    call.socket.sendall(encode(["GET", "k"]) * 200)
    wait_until(lambda: proxy.metric("buffered_bytes") > 60 * 2**20)
    assert proxy.metric("buffered_bytes") < (32 + 64 + 2) * 2**20
    assert all(len(call.reply()) == 2**20 for _ in range(200))

    with Proxy(cluster.endpoints, *DATABASES, "--max-connections=1", "--no-scripts") as small, small.connect() as first:
        assert "--no-scripts" in first("EVAL", "return 1", 0).text
        with small.connect() as second:
            assert second.reply() == Error("ERR max number of clients reached")


def test_a_write_in_doubt_gets_an_error_and_sigterm_waits_for_replies(cluster):
    with Proxy(cluster.endpoints, *DATABASES, "--shutdown-delay=1ms", timeout="3s") as proxy, proxy.connect() as call:
        assert proxy.fetch("/health/ready") == "ready\n"
        wait_until(lambda: call("SET", "k", 1) == "OK")
        with cluster.nodes[0].frozen():
            assert (call("SET", "k", 2).code, call("INCR", "k").code, call("PING")) == ("INDOUBT", "TRYAGAIN", "PONG")
            assert call.pipeline([["INCR", "k"], ["PING"]])[0].code == "UNAVAILABLE"
            call.socket.sendall(encode(["PING"]) + encode(["GET", "k"]))
            assert call.reply() == "PONG"
            proxy.process.terminate()
            wait_until(lambda: "draining" in proxy.log())
        last = call.reply()
        assert last in (b"1", b"2") or last.code == "UNAVAILABLE"
        with pytest.raises(ConnectionError):
            call.reply()
        call.socket.shutdown(socket.SHUT_WR)
        assert proxy.process.wait(30) == 0


def test_only_strong_buckets_are_served(cluster):
    assert "--conflict-rule strong" in quorate(cluster, "redis --database 0=plain", code=2)
    with Proxy(cluster.endpoints, "--database=3=ordered") as proxy, proxy.connect() as call:
        assert (call("PING"), call("GET", "k").code, call("SELECT", 3)) == ("PONG", "ERR", "OK")


@pytest.mark.long
def test_a_secondary_region_is_refused():
    with Cluster(1) as first, Cluster(1) as second:
        create_buckets(first, "data")
        quorate(first, f"region add us {second.endpoints} --this-region eu")
        wait_until(lambda: "strong" in quorate(second, "bucket describe data"))
        assert "secondary region" in quorate(
            second, f"redis --listen 127.0.0.1:{free_port()} --database 0=data", code=2
        )


@pytest.mark.long
def test_a_cache_evicts_and_a_full_bucket_takes_only_deletes(cluster):
    quorate(cluster, "bucket create cache --conflict-rule strong --max-bytes 200Ki --when-full evict")
    quorate(cluster, "bucket create small --conflict-rule strong --max-bytes 200Ki")
    databases = ["--database=0=cache,independent-keys", "--database=1=small"]
    with Proxy(cluster.endpoints, *databases) as proxy, proxy.connect() as call:
        assert set(call.pipeline(["SET", number, "x" * 1000] for number in range(1000))) == {"OK"}
        wait_until(lambda: 50 < call("DBSIZE") < 200)
        call("SELECT", 1)
        keys = count()
        wait_until(lambda: getattr(call("SET", next(keys), "x" * 50_000), "code", None) == "OOM")
        assert call("DEL", 0) == 1


def tls_options(folder):
    for words in (["create-ca"], ["create-node", "r", "localhost"]):
        subprocess.run([binary(), "certs", *words, "--dir", folder], check=True)
    return [f"--listen-certificate={folder}/r.crt", f"--listen-key={folder}/r.key"]


def connect_with_tls(proxy, folder):
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    plain = socket.create_connection(("127.0.0.1", proxy.port), 60)
    return Connection(context.wrap_socket(plain, server_hostname="localhost"))


@pytest.mark.long
def test_a_tls_connection_past_the_limit_is_closed_without_plain_text(cluster, tmp_path):
    with Proxy(cluster.endpoints, *DATABASES, "--max-connections=1", *tls_options(tmp_path)) as proxy:
        with connect_with_tls(proxy, tmp_path) as first:
            with pytest.raises((ssl.SSLEOFError, ConnectionError)):
                connect_with_tls(proxy, tmp_path)
            assert first("PING") == "PONG"
        wait_until(lambda: proxy.metric("connections") == 0)
        with connect_with_tls(proxy, tmp_path) as next_one:
            assert next_one("PING") == "PONG"


def test_callers_have_their_own_rights_and_may_need_tls(tmp_path):
    with Cluster(1) as cluster, ExitStack() as stack:
        create_buckets(cluster, "ordered", "loose")
        root = quorate(cluster, "auth add root --operator")
        reader = quorate(cluster, "auth add reader --read ordered", QUORATE_TOKEN=root)
        proxy = stack.enter_context(Proxy(f"quorate://{root}@{cluster.endpoints}", *DATABASES, *tls_options(tmp_path)))

        def connect():
            return stack.enter_context(connect_with_tls(proxy, tmp_path))

        call = connect()
        assert {call(*it).code for it in (["GET", "k"], ["EVAL", "return 1", 0], ["HELLO", 3])} == {"NOAUTH"}
        assert call("AUTH", "wrong").code == "WRONGPASS"
        assert call.pipeline([["AUTH", root], ["SET", "k", "x" * 100_000], ["SET", "k", 1]]) == ["OK"] * 3
        call = connect()
        assert call("HELLO", 3, "AUTH", "default", reader)[b"proto"] == 3
        replies = call.pipeline([["GET", "k"], ["INCR", "k"], ["GET", "k"], ["SELECT", 1], ["GET", "k"]])
        assert [getattr(it, "code", it) for it in replies] == [b"1", "NOPERM", b"1", "OK", "NOPERM"]
        quorate(cluster, "auth remove reader", QUORATE_TOKEN=root)
        call("SELECT", 0)
        wait_until(lambda: isinstance(call("GET", "k"), Error))
        assert "Protocol error" in connect()("SET", "k", "x" * 20_000).text
        assert root not in proxy.log()
        # Without a token of its own, it can't check its bucket at startup.
        with Proxy(cluster.endpoints, "--database=0=plain") as unchecked, unchecked.connect() as call:
            assert "not a strong bucket" in call.pipeline([["AUTH", root], ["SET", "k", 1, "NX"]])[1].text


@pytest.mark.long
def test_a_wrong_token_does_not_hold_up_other_logins_while_a_node_is_frozen():
    with Cluster(3) as cluster, ExitStack() as stack:
        create_buckets(cluster, "ordered", "loose")
        root = quorate(cluster, "auth add root --operator")
        proxy = stack.enter_context(Proxy(cluster.endpoints, *DATABASES, timeout="10s"))
        wrong, right = (stack.enter_context(proxy.connect()) for _ in range(2))
        wait_until(lambda: getattr(wrong("AUTH", "stale"), "code", None) == "WRONGPASS")
        with cluster.nodes[0].frozen():
            wrong.socket.sendall(encode(["AUTH", "stale"]))
            proxy.fetch("/health/live")
            assert right("AUTH", root) == "OK"
            assert not select([wrong.socket], [], [], 0)[0], "the refusal came first"
            assert wrong.reply().code == "WRONGPASS"


@pytest.mark.long
def test_logins_and_tokens_in_use_are_bounded():
    with Cluster(1) as cluster, ExitStack() as stack:
        create_buckets(cluster, "ordered", "loose")
        root = quorate(cluster, "auth add root --operator")
        tokens = [quorate(cluster, f"auth add u{number} --read ordered", QUORATE_TOKEN=root) for number in range(65)]
        proxy = stack.enter_context(Proxy(cluster.endpoints, *DATABASES, timeout="3s"))
        callers = {token: stack.enter_context(proxy.connect()) for token in tokens}
        with cluster.nodes[0].frozen():
            for token, caller in callers.items():
                caller.socket.sendall(encode(["AUTH", token]))
            replies = [caller.reply() for caller in callers.values()]
        assert {reply.code for reply in replies} == {"TRYAGAIN"}
        assert any("too many callers are logging in" in reply.text for reply in replies)

        *admitted, last = (caller("AUTH", token) for token, caller in callers.items())
        assert admitted == ["OK"] * 64
        assert "at most 64 tokens" in last.text
        callers[tokens[0]].socket.shutdown(socket.SHUT_RDWR)
        wait_until(lambda: callers[tokens[-1]]("AUTH", tokens[-1]) == "OK")


def test_a_load_for_the_proxy_keeps_strings_and_binary_hashes(cluster, call):
    program = shutil.which("redis-server") or pytest.skip("needs redis-server")
    header = b"\xffQRESP\0h\0\0\0\x01a\0\0\0\0"
    with Redis(program) as source:
        source.run([("SET", "sess:1", header, "EX", 9000), ("HSET", "h", b"\xac", b"\xed", "n", "7"), ("SADD", "s", 1)])
        assert "strong" in quorate(cluster, "kv load --for-proxy --bucket plain", source.url, code=2)
        assert "only strings and hashes" in quorate(cluster, "kv load --for-proxy -b ordered", source.url, code=5)
        source("DEL", "s")
        verified = quorate(cluster, "kv verify --for-proxy -b ordered --output json", source.url)
        assert json.loads(verified)["equal"] == 2
    assert call.pipeline([["GET", "sess:1"], ["HGET", "h", b"\xac"], ["HINCRBY", "h", "n", 1]]) == [header, b"\xed", 8]
    assert 8000 < call("TTL", "sess:1") <= 9000


@pytest.mark.long
def test_dev_prints_a_line_for_redis_cli():
    command = [binary(), "dev", "--nodes=1", "--redis"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dev:
        try:
            port = next(found[1] for line in dev.stdout if (found := re.match(r"redis-cli -p (\d+)", line)))
            with Connection(int(port)) as call:
                assert call.pipeline([["MSET", "a", 1, "b", 2], ["INCR", "b"]]) == ["OK", 3]
        finally:
            dev.send_signal(signal.SIGINT)
    assert dev.returncode == 0


@pytest.mark.long
def test_ten_thousand_idle_connections_take_little_memory(proxy):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with ExitStack() as stack:
        for _ in range(10_000):
            assert stack.enter_context(proxy.connect())("PING") == "PONG"
        resident_kb = int(re.search(r"VmRSS:\s+(\d+)", Path(f"/proc/{proxy.process.pid}/status").read_text())[1])
    print(f"resident: {resident_kb} kB")
    assert resident_kb < 200_000
