"""`kv load` and `kv verify` with a real Redis or Valkey, and with exports of DynamoDB."""

import gzip
import json
import os
import pty
import shutil
import socket
import subprocess
import threading
import time
from contextlib import ExitStack

import pytest
from cluster import Cluster, binary, free_port
from redis_server import Redis, Relay, valkey, wait_until

LATER = int(time.time()) + 500 * 86_400
FORWARD = "--forward-lists"
NUMBERS = "--hash-numbers"


class Kv:
    """The `kv` commands on one bucket."""

    def __init__(self, cluster, bucket):
        self.options = ["--bucket", bucket, "--endpoints", cluster.endpoints, "--timeout", "30s", "--output", "json"]

    def command(self, *words):
        return [binary(), "kv", *map(str, words), *self.options]

    def __call__(self, *words, code=0):
        ran = subprocess.run(self.command(*words), capture_output=True, text=True, check=False)
        assert ran.returncode == code, ran.stdout + ran.stderr
        self.said = ran.stderr
        return ran.stdout

    def json(self, *words, code=0):
        return json.loads(self(*words, code=code))

    def content(self):
        """The values, and expiry times if any, by key or by group and key."""
        found = {}
        for record in map(json.loads, self("dump", "--readable").splitlines()):
            del record["bucket"]
            name = "/".join(record.pop(field) for field in ("group", "key", "key_base64") if field in record)
            found[name] = tuple(record.values()) if len(record) > 1 else record.popitem()[1]
        return found


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def kv(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Kv(cluster, tmp_path.name)


@pytest.fixture(params=["redis", pytest.param("valkey", marks=pytest.mark.long)])
def program(request):
    found = valkey() if request.param == "valkey" else shutil.which("redis-server")
    return found or pytest.skip("needs redis-server, and micromamba to install Valkey")


@pytest.fixture
def redis(program):
    with Redis(program) as server:
        yield server


only_valkey = pytest.mark.parametrize("program", ["valkey"], indirect=True)


def run(redis, commands):
    redis.run(command.split() for command in commands.split(";"))


def test_types_and_expiry_times_are_kept(kv, redis):
    run(redis, f"SET s x; HSET h n 2 zip 007 id {2**53 + 1}; SADD t b a; RPUSH l x x; ZADD z -3 tea")
    redis.run([("SET", b"\xff\0", b"\xfe"), ("SET", "empty", ""), *(("EXPIREAT", key, LATER) for key in "shtlz")])
    redis("PEXPIREAT", "empty", 2**62)
    assert len(kv("load", redis.url, FORWARD, "--dry-run").splitlines()) == 8
    assert kv.content() == {}
    types = kv.json("load", redis.url, FORWARD, NUMBERS)["types"]
    assert types == {"string": 3, "hash": 1, "set": 1, "list": 1, "zset": 1}
    expiring = {"s": "x", "h": {"n": 2, "zip": "007", "id": str(2**53 + 1)}, "t": ["a", "b"], "z/tea": -3}
    expiring |= {f"l/{index:020}": "x" for index in range(2)}
    assert kv.content() == {"/wA=": "/g==", "empty": ""} | {key: (it, LATER * 1000) for key, it in expiring.items()}
    kv("verify", redis.url, FORWARD, NUMBERS)
    kv("map", "increment", "h", "n")
    assert "tea" in kv("ranking", "top", "z")
    run(redis, "PERSIST s; EXPIRE t 9000")
    assert kv.json("verify", redis.url, FORWARD, NUMBERS, code=5)["different"] == 3
    kv("load", redis.url, FORWARD)
    assert kv.content()["h"][0]["n"] == "2"


def test_repeated_loads_converge_on_the_source(kv, redis):
    one = "HSET h n 1 m 2; SADD t a b; RPUSH l a b; ZADD z 1 a 2 b; SET p x; RPUSH q x; RPUSH r x; HSET u a 1"
    one += f"; SADD gone a; EXPIREAT h {LATER}"
    other = "HSET h n 5; SADD t b; RPUSH l b; ZADD z 7 b; RPUSH p x; SADD q x; ZADD r 1 x; SET u x"
    other += f"; EXPIREAT z {LATER}; EXPIREAT t {LATER}"
    seen = {}
    for commands in (one, one, other, one, one, other):
        run(redis, f"FLUSHALL; {commands}")
        assert kv.json("load", redis.url, FORWARD)["extra"] == (commands == other)
        if commands == other:
            assert kv.json("verify", redis.url, FORWARD, code=5)["extra"] == 1
            assert kv.json("load", redis.url, FORWARD, "--prune", "--prefix", "g*")["removed"] == 0
            assert kv.json("load", redis.url, FORWARD, "--prune")["removed"] == 1
        kv("verify", redis.url, FORWARD)
        content = kv.content()
        assert seen.setdefault(commands, content) == content
    expiring = {"t": (["b"], LATER * 1000), "z/b": (7, LATER * 1000)}
    lists = {f"l/{0:020}": "b", f"p/{0:020}": "x"}
    assert content == {"h": {"n": "5"}, "q": ["x"], "r/x": 1, "u": "x", **lists, **expiring}
    kv("load", f"{redis.url}/1", "--prune", code=2)
    del kv.options[:2]
    kv("load", redis.url, FORWARD, "--prune", code=2)
    assert "--bucket" in kv.said


def test_large_collections_are_read_in_pages(kv, redis):
    names = [f"m{number:03}" for number in range(768)]
    for number, name in enumerate(names):
        run(redis, f"HSET h {name} x; SADD t {name}; RPUSH l {name}; ZADD z {number} {name}")
    kv("load", redis.url, FORWARD)
    items = {f"l/{at:020}": name for at, name in enumerate(names)} | {f"z/{name}": at for at, name in enumerate(names)}
    assert kv.content() == {"h": dict.fromkeys(names, "x"), "t": names, **items}


def test_what_has_no_equivalent_is_named(kv, redis):
    run(redis, "XADD events * a 1; ZADD scores 1.5 half inf most 2 whole")
    redis.run([("HSET", "big", "a", "x" * 2**20), ("SADD", "raw", b"\xff"), ("SET", "huge", "x" * 2**21)])
    categories = ["stream", "fractional score", "score out of range", "oversized hash", "binary data in a set"]
    assert kv.json("load", redis.url, FORWARD, code=5)["unsupported"] == dict.fromkeys(categories, 1)
    assert all(name in kv.said for name in ("events:", "`half`", "`most`", "big:", "raw:", "huge:"))
    assert kv.content() == {"scores/whole": 2}
    kv("verify", redis.url, FORWARD, code=5)
    for group in ("events", "big"):
        kv("put", "by-hand", "1", "--group", group)
    kv("load", redis.url, FORWARD, code=5)
    assert kv.content() == {"scores/whole": 2, "events/by-hand": "1", "big/by-hand": "1"}
    redis("SAVE")
    kv("load", redis.folder / "dump.rdb", code=5)
    assert "--dbfilename" in kv.said


@pytest.mark.long
@only_valkey
def test_expiring_fields_do_not_become_permanent(kv, redis):
    run(redis, "HSET h a 1 b 2; HEXPIRE h 9000 FIELDS 1 b")
    assert kv.json("load", redis.url, code=5)["unsupported"] == {"hash with field TTLs": 1}


def test_servers_without_pexpiretime_keep_their_ttls(kv, program):
    with Redis(program, "--rename-command", "PEXPIRETIME", "") as redis:
        redis("SET", "s", "x", "EXAT", LATER)
        kv("load", redis.url)
    assert kv.content()["s"][1] == pytest.approx(LATER * 1000, abs=120_000)


def test_a_cluster_is_read_with_tls_and_a_password(kv, program, tmp_path, monkeypatch):
    for words in (["create-ca"], ["create-node", "r", "127.0.0.1"], ["create-client", "ann"]):
        subprocess.run([binary(), "certs", *words, "--dir", tmp_path], check=True)
    options = ["--cluster-enabled", "yes", "--tls-cluster", "yes", "--tls-ca-cert-file", tmp_path / "ca.crt"]
    options += ["--tls-cert-file", tmp_path / "r.crt", "--tls-key-file", tmp_path / "r.key"]
    ports = [(free_port(), free_port()) for _ in range(2)]
    with ExitStack() as stack:
        nodes = [stack.enter_context(Redis(program, *options, "--tls-port", p, "--cluster-port", b)) for p, b in ports]
        for node, slots in zip(nodes, ("0 8191", "8192 16383"), strict=True):
            run(node, f"CLUSTER ADDSLOTSRANGE {slots}")
            run(node, "ACL SETUSER ann on >s3cr@t ~* +@read +@connection +info")
            run(node, "ACL SETUSER ann +cluster|slots +cluster|keyslot +cluster|nodes")
        nodes[0]("CLUSTER", "MEET", "127.0.0.1", *ports[1])
        wait_until(lambda: all(b"cluster_state:ok" in node("CLUSTER", "INFO") for node in nodes))
        run(nodes[0], "SET b 1; ZADD {b}z 1 x 2 y")
        run(nodes[1], "SET a 2; SET {a}gone 3")
        tls = ["--redis-certificate", "ann.crt", "--redis-key", "ann.key", "--redis-ca", "ca.crt"]
        address = f"127.0.0.1:{ports[0][0]}"
        assert "s3cr" not in kv("load", f"rediss://ann:s3cr%40t@{address}", *tls) + kv.said
        assert "s3cr" not in kv("load", f"rediss://ann:s3cr@{address}", *tls, code=1) + kv.said
        monkeypatch.setenv("REDISCLI_AUTH", "s3cr@t")
        url = f"rediss://ann@{address}"
        kv("load", url, *tls[:4], code=1)
        assert "certificate" in kv.said
        nodes[0]("ZREM", "{b}z", "y")
        nodes[1]("DEL", "{a}gone")
        assert kv.json("load", url, *tls, "--prune")["removed"] == 2
        assert kv.content() == {"a": "2", "b": "1", "{b}z/x": 1}
        kv("verify", url, *tls)
        run(nodes[0], "ACL SETUSER ann -cluster|nodes")
        assert "cluster|nodes" in kv.json("verify", url, *tls, code=5)["warnings"][0]
        run(nodes[0], "ACL SETUSER ann -cluster|slots")
        kv("load", url, *tls, "--blind", code=1)
        assert "NOPERM" in kv.said


@pytest.mark.long
@only_valkey
def test_a_million_keys_verify_after_a_kill(kv, redis, tmp_path):
    keys = int(200_000 * float(os.environ.get("QUORATE_PROOF", "1"))) * 5
    shapes = ["SET k{0} v{0} EX 90000", "HSET k{0} n {0} s x", "SADD k{0} a {0}", "RPUSH k{0} a {0}", "ZADD k{0} {0} a"]
    redis.run(shapes[number % 5].format(number).split() for number in range(keys))
    with subprocess.Popen(kv.command("load", redis.url, FORWARD, "--in-flight", 8)) as load:
        try:
            wait_until(lambda: any(json.loads(it.read_text())["keys"] > 2000 for it in tmp_path.glob("*.load-state")))
        finally:
            load.kill()
    assert 0 < sum(kv.json("load", redis.url, FORWARD, "--resume")["types"].values()) < keys
    assert kv.json("verify", redis.url, FORWARD)["equal"] >= keys // 5 * 6
    assert kv("dump").count("\n") == keys // 5 * 6


def test_dynamodb_items_survive_in_any_form(kv, tmp_path):
    numbers = ["-10", "-9.5", "0", "9", "10", "1E+2"]
    ttls = [LATER] * 4 + [0, LATER * 1000, int(time.time()) - 60]
    items = [
        {"PK": {"S": "zoë"}, "SK": {"N": number}, "ttl": {"N": str(ttl)}, "photos": {"BS": ["/wA="]}}
        for number, ttl in zip([*numbers, "7"], ttls, strict=True)
    ]
    lines = [json.dumps({"Item": item}, ensure_ascii=False) + "\n" for item in items]
    parts = {f"{at}.json.gz": gzip.compress(line.encode()) for at, line in enumerate([*lines, ""])}
    others = {"scan": json.dumps({"Items": items}, indent=2).encode("utf-16"), "ansi": "".join(lines).encode("cp1252")}
    for name, content in (parts | others).items():
        (tmp_path / name).write_bytes(content)
    fields = ["--group-field", "PK", "--key-field", "SK", "--expires-field", "ttl"]
    kv("load", *parts, *fields, "--dry-run")
    assert "6 records would be loaded, 0 refused; 1 would be skipped" in kv.said
    assert kv.json("load", *parts, *fields)["expired"] == 1
    stored = [value if isinstance(value, tuple) else (value, None) for _, value in sorted(kv.content().items())]
    assert [json.loads(value)["SK"] for value, _ in stored] == list(map(float, numbers))
    assert [expiry for _, expiry in stored] == [LATER * 1000] * 4 + [None] * 2
    assert json.loads(stored[0][0])["photos"] == ["/wA="]
    for name in others:
        assert kv.json("verify", name, *fields)["equal"] == 6
    for more in (["--dry-run"], ["--value-field", "photos"]):
        kv("load", *parts, "--key-field", "PK", *more, code=5)
        assert "--group-field" in kv.said and "--expires-field ttl" in kv.said


def test_repeated_keys_are_reported_and_advice_keeps_groups(kv, tmp_path):
    rows = [{"group": group, "key": "k", "value": "v", "until": LATER} for group in "ab"]
    (tmp_path / "lines").write_text("\n".join(map(json.dumps, rows)))
    (tmp_path / "table").write_text(f"group,key,value,until\na,k,v,{LATER}\nb,k,v,{LATER}\n")
    advice = "--key-field key --value-field value --group-field group"
    for name in ("lines", "table"):
        kv("load", name, code=5)
        assert advice in kv.said
        kv("load", name, *advice.split(), "--expires-field", "until")
        assert kv.content() == dict.fromkeys(["a/k", "b/k"], ("v", LATER * 1000))
    for name in ("lines", "table"):
        assert kv.json("load", name, "--key-field", "key", "--group-field", "group")["repeated"] == 0
        assert kv.json("load", name, "--key-field", "key", "--value-field", "value")["repeated"] == 1
        assert kv.json("load", name, "--key-field", "key", code=5)["repeated"] == 1
        assert "same key" in kv.said


def test_the_password_in_an_unsupported_url_is_not_printed(kv):
    for command in ("load", "verify"):
        printed = kv(command, "reddis://ann:hunter2@127.0.0.1:1", code=1) + kv.said
        assert "redis://" in printed
        assert "hunter2" not in printed


def test_a_closed_pipe_causes_no_panic_and_hides_no_difference(kv, tmp_path):
    (tmp_path / "table").write_text("key,value\na,1\n")
    commands = [kv.command("verify", "table"), kv.command("load", "missing"), kv.command("load", "table")]
    commands += [[binary(), "config", "default"], [binary(), "config", "check", "table"]]
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        assert [subprocess.call(command, stdout=pipe, stderr=pipe) for command in commands] == [5, 1, 0, 0, 2]


def fill(redis, prefix, count):
    redis.run(("SET", f"{prefix}{number}", "v") for number in range(count))


def test_url_parameters_are_honored_and_other_databases_are_named(kv, redis):
    run(redis, "SET job 1; SELECT 1; SET a 1; SET b 2")
    assert "database 1 has 2" in kv.json("load", redis.url, "--blind", code=5)["warnings"][0]
    assert kv.json("load", f"{redis.url}?db=1&socket_timeout=5")["loaded"] == 2
    assert "`socket_timeout`" in kv.said and "database 0 has 1" in kv.said
    kv("load", f"{redis.url}/0?db=1", code=1)
    run(redis, "FLUSHDB")
    assert kv.json("load", redis.url)["warnings"] == []


def test_urls_mean_what_they_do_in_redis_py(kv, program, tmp_path_factory):
    path = tmp_path_factory.mktemp("socket") / "redis"
    with Redis(program, "--unixsocket", path) as redis:
        run(redis, "SET a 1")
        for url in (f"{redis.url}/0?password=&username=", f"{redis.url}?db=", f"unix://{path}?db=0"):
            assert kv.json("load", url)["loaded"] == 1
        run(redis, "ACL SETUSER reader on nopass ~* +@all; ACL SETUSER default off")
        for url in (f"{redis.url}?username=reader", redis.url.replace("//", "//reader@"), f"unix://reader@{path}"):
            assert kv.json("load", url)["loaded"] == 1


def test_a_refused_login_names_its_cause(kv, program):
    def refusal(url):
        kv("load", url, code=1)
        assert "hunter2" not in kv.said
        return kv.said

    with Redis(program) as redis:
        with_password = redis.url.replace("//", "//:hunter2@")
        assert "without any password configured" in refusal(with_password)
        run(redis, "CONFIG SET requirepass other")
        assert "requires a password" in refusal(redis.url)
        assert "password is wrong" in refusal(with_password)
        run(redis, "CONFIG SET requirepass hunter2; CONFIG SET maxclients 1")
        for url in (redis.url, with_password):
            said = refusal(url)
            assert "max number of clients" in said and "password" not in said.lower()
    with Redis(program, "--rename-command", "AUTH", "") as redis:
        assert "unknown command" in refusal(redis.url.replace("//", "//:hunter2@"))


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
def test_certificates_that_openssl_accepts_work_or_are_named(kv, program, tmp_path):
    def openssl(words):
        subprocess.run(["openssl", *words.split()], check=True, capture_output=True)

    new_key = "req -nodes -newkey ec -pkeyopt ec_paramgen_curve"
    openssl(f"{new_key}:P-521 -x509 -subj /CN=redis -keyout r.key -out r.crt")
    openssl(f"{new_key}:P-256 -subj /CN=ann -keyout ann.key -out ann.csr")
    # Without extensions, OpenSSL before 3.2 issues a certificate of version 1.
    openssl("x509 -req -in ann.csr -CA r.crt -CAkey r.key -CAcreateserial -out ann.crt")
    openssl("pkey -in ann.key -aes128 -passout pass:word -out locked.key")
    port, files = free_port(), {"cert": "r.crt", "key": "r.key", "ca-cert": "r.crt"}
    options = [word for kind, name in files.items() for word in (f"--tls-{kind}-file", tmp_path / name)]
    with Redis(program, "--tls-port", port, *options) as redis:
        run(redis, "SET a 1")
        url = f"rediss://127.0.0.1:{port}?ssl_ca_certs=r.crt&ssl_certfile=ann.crt&ssl_keyfile="
        assert kv.json("load", f"{url}ann.key", "--redis-insecure")["loaded"] == 1
        for key, cause in (("ann", "P-521"), ("r", "P-521"), ("locked", "passphrase")):
            kv("load", f"{url}{key}.key", code=1)
            assert cause in kv.said


def test_a_replica_without_its_primary_is_incomplete(kv, redis):
    run(redis, f"SET a 1; REPLICAOF 127.0.0.1 {free_port()}")
    for command in ("load", "verify"):
        assert "lost its primary" in kv.json(command, redis.url, code=5)["warnings"][0]
    assert kv.said.count("warning:") == 1
    kv("verify", redis.url, "--allow-incomplete")
    kv("put", "newer", "1")
    for more in ([], ["--yes"], ["--allow-incomplete"]):
        kv("load", redis.url, "--prune", *more, code=8)
    assert kv.json("load", redis.url, "--prune", "--yes", "--allow-incomplete")["removed"] == 1


def test_a_tls_cluster_may_announce_addresses_but_not_move_slots(kv, program, tmp_path):
    for words in (["create-ca"], ["create-node", "r", "localhost"]):
        subprocess.run([binary(), "certs", *words, "--dir", tmp_path], check=True)
    options = ["--cluster-enabled", "yes", "--tls-cluster", "yes", "--tls-ca-cert-file", tmp_path / "ca.crt"]
    options += ["--tls-cert-file", tmp_path / "r.crt", "--tls-key-file", tmp_path / "r.key", "--tls-auth-clients", "no"]
    ports = [(free_port(), free_port()) for _ in range(2)]
    with ExitStack() as stack:
        old, new = [
            stack.enter_context(Redis(program, *options, "--tls-port", p, "--cluster-port", b)) for p, b in ports
        ]
        run(old, "CLUSTER ADDSLOTSRANGE 0 16383")
        old("CLUSTER", "MEET", "127.0.0.1", *ports[1])
        wait_until(lambda: all(b"cluster_state:ok" in node("CLUSTER", "INFO") for node in (old, new)))
        wait_until(lambda: old("CLUSTER", "NODES").count(b"master") == 2)
        fill(old, "k", 10)
        url = f"redis://localhost:{ports[0][0]}?ssl=true"
        assert kv.json("load", url, "--redis-ca", "ca.crt")["loaded"] == 10
        kv("verify", url, code=1)
        assert "--redis-insecure" in kv.said
        kv("verify", url, "--redis-insecure")
        kv("verify", f"{url}&ssl_cert_reqs=none")
        for node, state, other in ((new, "IMPORTING", old), (old, "MIGRATING", new)):
            node("CLUSTER", "SETSLOT", 7, state, other("CLUSTER", "MYID"))
            kv("load", url, "--redis-insecure", code=1)
            assert "slot 7 is being moved" in kv.said
            node("CLUSTER", "SETSLOT", 7, "STABLE")


def test_prune_does_not_delete_most_of_a_bucket_unasked(kv, redis):
    def protect(state):
        words = ["bucket", "set", kv.options[1], "--deletion-protection", state, *kv.options[2:]]
        subprocess.run([binary(), *words], check=True)

    fill(redis, "k", 10)
    kv("load", redis.url)
    protect("on")
    redis("DEL", *(f"k{number}" for number in range(6)))
    kv("load", redis.url, "--prune", "--prefix", "k0", code=8)
    for more in ([], ["--yes"], ["--dry-run"]):
        kv("load", redis.url, "--prune", *more, code=8)
        assert "would delete 6 of the 10 keys" in kv.said and "--deletion-protection off" in kv.said
    redis("SET", "k0", "v")
    kv("load", redis.url, "--prune", "--dry-run")
    assert "would delete 5 of the 10 keys" in kv.said and len(kv.content()) == 10
    assert kv.json("load", redis.url, "--prune")["removed"] == 5
    # The items of one list do not outweigh all other keys.
    redis("RPUSH", "log", *range(20))
    kv("load", redis.url, FORWARD)
    redis("DEL", "k0", "k6", "k7", "k8")
    kv("load", redis.url, FORWARD, "--prune", code=8)

    protect("off")
    run(redis, "FLUSHDB; SET other v")
    keyboard, terminal = pty.openpty()
    for answer, code, keys in ((b"n\n", 2, 25), (b"y\n", 0, 1)):
        os.write(keyboard, answer)
        prune = kv.command("load", redis.url, FORWARD, "--prune")
        assert subprocess.call(prune, stdin=terminal, stderr=terminal) == code
        assert len(kv.content()) == keys
    os.close(keyboard)
    os.close(terminal)


def test_a_busy_server_and_lost_connections_are_retried(kv, redis):
    fill(redis, "k", 3000)
    with Relay(redis.port, cut_after_bytes=40_000) as relay:
        loaded = kv.json("load", f"redis://127.0.0.1:{relay.port}")
    assert relay.cuts > 0
    assert (loaded["loaded"], loaded["warnings"]) == (3000, [])

    run(redis, "CONFIG SET busy-reply-threshold 1")
    with socket.create_connection(("127.0.0.1", redis.port)) as script:
        script.sendall(b"EVAL 'while true do end' 0\r\n")
        wait_until(lambda: redis.error_of("PING").startswith("BUSY"))
        kv("verify", redis.url, "--wait-timeout", "1ms", code=1)
        assert "BUSY" in kv.said
        threading.Timer(1, redis.error_of, ["SCRIPT KILL"]).start()
        assert kv.json("verify", redis.url)["equal"] == 3000


def test_a_restarted_server_is_read_again_but_causes_no_deletes(kv, program):
    with Redis(program) as first, Redis(program) as second:
        for server in (first, second):
            fill(server, "k", 3000)
        with Relay(first.port, cut_after_bytes=40_000, then_port=second.port) as relay:
            assert "restarted" in kv.json("load", f"redis://127.0.0.1:{relay.port}", code=5)["warnings"][0]
        assert len(kv.content()) == 3000
        second("FLUSHALL")
        with Relay(first.port, cut_after_bytes=15_000, then_port=second.port) as relay:
            kv("load", f"redis://127.0.0.1:{relay.port}", "--prune", code=1)
        assert "restarted" in kv.said and len(kv.content()) == 3000
        with Relay(first.port, cut_after_bytes=40_000, then_port=second.port) as relay:
            kv("load", f"redis://127.0.0.1:{relay.port}", "--blind", code=1)
        assert "restarted with 0 of its 3000 keys" in kv.said


def test_a_resumed_load_keeps_the_gaps_of_its_first_run(kv, redis):
    fill(redis, "k", 3000)
    run(redis, f"REPLICAOF 127.0.0.1 {free_port()}")
    forbid_scans = "ACL SETUSER default -scan"
    with Relay(redis.port, 40_000, then_port=redis.port, on_cut=lambda: run(redis, forbid_scans)) as relay:
        load = ["load", f"redis://127.0.0.1:{relay.port}", "--blind"]
        kv(*load, code=1)
        run(redis, "ACL SETUSER default +scan; REPLICAOF NO ONE")
        assert "lost its primary" in kv.json(*load, "--resume", code=5)["warnings"][0]
        assert kv.json(*load)["warnings"] == []


def test_a_source_that_is_flushed_meanwhile_is_incomplete(kv, redis):
    fill(redis, "k", 3000)
    with Relay(redis.port, cut_after_bytes=40_000, on_cut=lambda: redis("FLUSHDB")) as relay:
        assert "shrunk from 3000 to 0" in kv.json("load", f"redis://127.0.0.1:{relay.port}", code=5)["warnings"][0]


def test_reversed_lists_have_their_oldest_item_first(kv, redis):
    for length in (1, 256, 600):
        redis("LPUSH", f"l{length}", *range(length))
    assert kv.json("load", redis.url, code=5)["unsupported"] == {"list of unknown direction": 3}
    assert "--reverse-lists" in kv.said
    assert kv.content() == {}
    kv("load", redis.url, "--reverse-lists")
    assert kv.content() == {f"l{length}/{at:020}": str(at) for length in (1, 256, 600) for at in range(length)}
    kv("verify", redis.url, "--reverse-lists")
    kv("verify", redis.url, FORWARD, code=5)
    assert "session" not in kv.said


def test_sessions_and_oversized_values_are_named(kv, redis):
    run(redis, "SET sess:a 1; SET :1:django.contrib.sessions.cacheb 1; SET sessions 1")
    redis.run([("SETRANGE", "huge", 2**24, "x"), ("HSET", "h", "a", b"x" * 2**25)])
    redis("RPUSH", "l", "a", b"x" * (2**24 + 1), "c", b"x" * 2**25, *range(600))
    unsupported = {"oversized string": 1, "oversized hash": 1, "oversized list": 2}
    assert kv.json("load", redis.url, FORWARD, code=5)["unsupported"] == unsupported
    assert "2 keys look like a web framework's sessions" in kv.said
    items = {int(name[2:]): value for name, value in kv.content().items() if name.startswith("l/")}
    assert items == {0: "a", 2: "c"} | {4 + number: str(number) for number in range(600)}


def test_an_unfinished_scan_is_incomplete(kv, tmp_path):
    for name, more in (("first", {"LastEvaluatedKey": {"id": {"S": "first"}}}), ("last", {})):
        (tmp_path / name).write_text(json.dumps({"Items": [{"id": {"S": name}}], **more}))
    for command in ("load", "verify"):
        assert "incomplete" in kv.json(command, "first", "--key-field", "id", code=5)["warnings"][0]
        assert kv.json(command, "first", "last", "--key-field", "id")["warnings"] == []


def test_errors_print_no_control_characters(kv, tmp_path):
    name = "\x1b[2J\r\x9b" + "x" * 100_000
    for rows in ([{name: 1}] * 2, [{"key": "a", "value": "b"}, {"key": "a", name: 1}]):
        (tmp_path / "lines").write_text("\n".join(map(json.dumps, rows)))
        kv("load", "lines", code=5)
        assert "[2" in kv.said and kv.said.replace("\n", "").isprintable() and len(kv.said) < 10_000
