"""The recipe in examples/search keeps a full-text index equal to its bucket, across crashes."""

import sqlite3
import subprocess
import sys
import time
from contextlib import closing, contextmanager

from cluster import ROOT, WAIT_SECONDS, Cluster

import quorate


@contextmanager
def mirroring(*arguments):
    with subprocess.Popen([sys.executable, ROOT / "examples/search/mirror.py", *arguments]) as process:
        try:
            yield
            assert process.poll() is None
        finally:
            process.kill()


def matches(path, word):
    with closing(sqlite3.connect(path)) as index:
        if not index.execute("SELECT 1 FROM sqlite_master WHERE name = 'search'").fetchone():
            return []
        rows = index.execute("SELECT key FROM search(?) JOIN keys ON id = search.rowid", [word])
        return sorted(key for (key,) in rows)


def expect(path, **wanted):
    deadline = time.monotonic() + WAIT_SECONDS
    while (found := {word: matches(path, word) for word in wanted}) != wanted and time.monotonic() < deadline:
        time.sleep(0.1)
    assert found == wanted


def test_the_index_follows_puts_and_deletes_made_while_it_was_down(tmp_path):
    path = tmp_path / "search.db"
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, level="quorum", timeout=30) as db:
        url = f"quorate://{cluster.endpoints}?timeout=30s"
        articles = db.ensure_bucket("articles", feed="1h")
        articles.put("a", "green tea")
        articles.put("b", "black tea")
        with mirroring(url, "articles", path):
            expect(path, tea=[b"a", b"b"])
            articles.group("drafts").put("a", "white tea")
            expect(path, tea=[b"a", b"a", b"b"])
        articles.delete("a")
        articles.put("b", "black coffee")
        with mirroring(url, "articles", path):
            expect(path, tea=[b"a"], green=[], coffee=[b"b"])
