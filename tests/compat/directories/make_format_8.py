"""Writes the sample that `format_8.py` checks, with the command and the Python client of release 0.5.0.

In an empty folder, with QUORATE_BINARY set and tests/support on PYTHONPATH:

    echo '{"tokens": {}}' > facts.json && python make_format_8.py
    tar --sparse --hole-detection=raw --sort=name --owner=0 --group=0 -c . | zstd -19 --long=25 > ../format-8.tar.zst
"""

import json
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

from format_8 import ACCOUNTS, ADDRESS, BALANCE, ITEMS, ORDERS, TICKETS
from sample import FACTS, converge, node, run

import quorate

PORTS = {"f1": 26601, "f2": 26602, "f3": 26603}
CONFIGURATION = """name = "{name}"
listen = "127.0.0.1:{port}"
data = "{name}"
any_filesystem = true
shards = 1

[cluster]
secret = "only for tests, long enough"
version = 5
members = [{members}]
"""


def write_indexed(db):
    indexes, codec = {"mine": ["user", "at"], "tags": ["tags"]}, quorate.codecs.json
    orders = db.ensure_bucket("orders", codec=codec, indexes=indexes, group_indexes={"price": ["total"]})
    orders.put_many({key: {"user": "ann", "at": 0} for key in [*ORDERS, "deleted"]}, level="all")
    orders.delete("deleted", level="all")
    orders.put_many(ORDERS, level="all")
    orders.group("shop").put_many(ITEMS, level="all")
    # The first count has the owners index the group.
    orders.group("shop").count()
    FACTS["after_ten"] = orders.index("mine").list("ann", limit=10).next
    tickets = db.ensure_bucket("tickets", conflict_rule="strong", codec=codec, indexes={"status": ["status"]})
    tickets.put_many({key: {"status": "open"} for key in TICKETS})
    txn = db.transaction(idempotency_key="close")
    for key, ticket in TICKETS.items():
        txn.put(tickets, key, ticket)
    txn.commit()


def transfer_until_killed(db, accounts, hurry):
    """Pauses keep the journals small. They end just before the kill."""
    with suppress(quorate.QuorateError):
        while True:
            hurry.wait(random.uniform(0, 0.3))
            (source, target), amount = random.sample(ACCOUNTS, 2), random.randint(1, 9)
            db.transaction().increment(accounts, source, -amount).increment(accounts, target, amount).commit()


members = ", ".join(f'{{ name = "{name}", address = "127.0.0.1:{port}" }}' for name, port in PORTS.items())
for name, port in PORTS.items():
    Path(f"{name}.toml").write_text(CONFIGURATION.format(name=name, port=port, members=members))
with node("f1") as f1, node("f2") as f2, node("f3") as f3:
    converge(lambda: run(ADDRESS, "status", ""))
    with quorate.connect(ADDRESS, timeout=10) as client, ThreadPoolExecutor(8) as pool:
        write_indexed(client)
        bank = client.ensure_bucket("accounts", conflict_rule="strong")
        bank.put_many(dict.fromkeys(ACCOUNTS, str(BALANCE)))
        ending = Event()
        transfers = [pool.submit(transfer_until_killed, client, bank, ending) for _ in range(8)]
        try:
            for _ in range(2):
                time.sleep(0.3)
                FACTS.setdefault("backups", []).append(run(ADDRESS, "backup create backup", "")["id"])
            ending.set()
            time.sleep(0.1)
            assert not any(each.done() for each in transfers)
        finally:
            for process in (f1, f2, f3):
                process.kill()
Path("facts.json").write_text(json.dumps(FACTS))
