"""Checks that the samples of formats 6 and 7 share, and helpers for later ones.

The working directory is the unpacked sample. In those two, the regions `eu` (e1 to e5) and `us` (u1 to u3) were killed
with entries in their journals, undelivered hints, and writes that the other had not seen. The `expected` files come
from a model of the writes; keys and plain values are hexadecimal. `facts.json` has the users, and tokens that the
release returned.
"""

import json
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from cluster import WAIT_SECONDS, binary

import quorate

EU, US = "127.0.0.1:26601", "127.0.0.1:26611"
NODES = ("e1", "e2", "e3", "e4", "e5", "u1", "u2", "u3")
FACTS = json.loads(Path("facts.json").read_text())

# The expected rows by bucket and group, then by key.
Model = dict[tuple[str, str | None], dict[bytes, Any]]


def check_data(address: str, model: Model) -> None:
    with connect(address) as db:
        for (bucket, group), rows in model.items():
            handle = keyspace(db, bucket, group)
            for (key, row), found in zip(rows.items(), handle.get_many(list(rows)), strict=True):
                if row["type"] == "plain":
                    assert sorted(found.values if found else []) == sorted(map(bytes.fromhex, row["value"])), row
                else:
                    expected = set(row["value"]) if row["type"] == "set" else row["value"]
                    assert getattr(handle, row["type"])(key).get() == expected, row
                expires = found.expires_at.timestamp() if found and found.expires_at else 0
                assert expires == pytest.approx(row["expires"] or 0, abs=30), row
            # Only the primary region lists strong keys.
            if (address, bucket) != (US, "strong"):
                assert (listed(handle) if group else sorted(item.key for item in handle.scan())) == live(rows)


def check_rights_and_rules(address: str) -> None:
    with connect(address, "shop") as db:
        assert db.bucket("carts").get("c1")
    for user in ("reader", "removed", ""):
        with pytest.raises((quorate.ForbiddenError, quorate.UnauthenticatedError)), connect(address, user) as db:
            db.bucket("carts").get("c1")
    rules = {each["bucket"]: (each["conflict_rule"], each["level"]) for each in run(address, "bucket list")}
    assert (rules["strong"], rules["profiles"]) == (("strong", "quorum"), ("lww", "quorum"))


def check_settings(address: str) -> None:
    settings = {each["name"]: each["value_ms"] for each in run(address, "settings")["settings"]}
    assert (settings["reap.after"], settings["reap.lock_out_after"]) == (6 * 3_600_000, 72 * 3_600_000)


def check_autopilot() -> None:
    policy = run(EU, "autopilot status")
    assert (policy["min_nodes"], policy["join_delay_ms"], policy["maintenance"]) == (5, 45_000, ["e5"])


def change_old_records(address: str, model: Model) -> None:
    with connect(address) as db:
        strong, shop, rows = keyspace(db, "strong"), keyspace(db, "shop"), model["shop", None]
        with strong.lock("report", ttl=60) as lock:
            assert lock.token > FACTS["fencing_token"]
        assert strong.increment("orders") == 42
        model["strong", None][b"orders"]["value"] = [b"42".hex()]
        shop.counter("count1").add(5)
        rows[b"count1"]["value"] += 5
        shop.set("set1").remove("oneé")
        rows[b"set1"]["value"].remove("oneé")
        shop.map("map1").increment("sum", 7)
        rows[b"map1"]["value"]["sum"] += 7
        for bucket, key in [("carts", b"reaped0"), ("strong", b"reaped0"), ("carts", b"c100"), ("profiles", b"p0")]:
            keyspace(db, bucket).put(key, "new")
            model[bucket, None][key]["value"] = [b"new".hex()]


def use_saved_tokens(model: Model) -> None:
    page, scan = FACTS["page"], FACTS["scan"]
    with connect(EU) as db:
        rest = [key for key in live(model["views", "big"]) if key > bytes.fromhex(page["last"])]
        assert listed(keyspace(db, "views", "big"), page["token"]) == rest
        rest = [item.key for item in keyspace(db, "profiles").scan(after=scan["token"])]
        assert sorted([*rest, *map(bytes.fromhex, scan["seen"])]) == live(model["profiles", None])
        assert db.bucket("carts", session=quorate.Session(FACTS["session"])).get("c50")
        keyspace(db, "carts").put("c0", "new", context=quorate.Context.parse(FACTS["context"]))
        model["carts", None][b"c0"]["value"] = [b"new".hex(), b"after the context".hex()]


@contextmanager
def serving() -> Iterator[None]:
    with ExitStack() as stack:
        for name in NODES:
            stack.enter_context(node(name))
        converge(lambda: [run(address, line) for address in (EU, US) for line in ("status", "region status")])
        yield


@contextmanager
def node(name: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [binary(), "serve", "--config", f"{name}.toml", "--until-stdin-closes"]
    variables = {"QUORATE_BUSY_POLL": "false", "QUORATE_WORKERS": "1"}
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_data(model: Model) -> None:
    converge(lambda: check_data(EU, model))
    converge(lambda: check_data(US, model))


def converge(check: Callable[[], object]) -> None:
    """Repeats a check while nodes start, deliver hints and sync with the other region."""
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        with suppress(AssertionError):
            check()
            return
        time.sleep(2)
    check()


def run(address: str, line: str, user: str = "root") -> Any:
    variables = {"QUORATE_ENDPOINTS": address, "QUORATE_TOKEN": FACTS["tokens"].get(user, "")}
    command = [binary(), *line.split(), "--timeout", "30s", "--output", "json"]
    result = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{line}: {result.stdout}{result.stderr}"
    return json.loads(result.stdout)


def connect(address: str, user: str = "root") -> quorate.Client:
    return quorate.connect(address, token=FACTS["tokens"].get(user), timeout=60, attempt_timeout=20, connect_timeout=10)


def keyspace(db: quorate.Client, bucket: str, group: str | None = None) -> Any:
    handle = db.bucket(bucket) if bucket == "strong" else db.bucket(bucket, level="all")
    return handle.group(group) if group else handle


def listed(group: Any, after: str | None = None, *, reverse: bool = False) -> list[bytes]:
    page = group.list(limit=700, after=after, reverse=reverse)
    return [item.key for item in page.items] + (listed(group, page.next, reverse=reverse) if page.next else [])


def load(name: str) -> Model:
    model: Model = defaultdict(dict)
    for row in map(json.loads, Path(f"{name}.jsonl").read_text().splitlines()):
        model[row["bucket"], row["group"]][bytes.fromhex(row["key"])] = row
    return model


def live(rows: dict[bytes, Any]) -> list[bytes]:
    return sorted(key for key, row in rows.items() if row["value"] != [])


def formats() -> set[str]:
    return {Path(name, "data/FORMAT").read_text().split()[-1] for name in NODES}
