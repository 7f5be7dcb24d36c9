"""Mirrors a bucket of text into SQLite's full-text search, and keeps it up to date.

    quorate bucket create articles --feed 1d
    python mirror.py quorate://localhost articles search.db &
    sqlite3 search.db "SELECT key FROM search('green tea') JOIN keys ON keys.id = search.rowid ORDER BY rank"

The feed's token is committed with the rows, so the program continues where it stopped, even after a crash.
"""

import sqlite3
import sys

import quorate

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS keys (id INTEGER PRIMARY KEY, group_key BLOB, key BLOB, UNIQUE (group_key, key));
CREATE VIRTUAL TABLE IF NOT EXISTS search USING fts5 (body);
CREATE TABLE IF NOT EXISTS position (id INTEGER PRIMARY KEY, token TEXT);
"""

# Bounds the work that a crash repeats.
EVENTS_PER_COMMIT = 1000


def mirror(url: str, bucket: str, path: str) -> None:
    index = sqlite3.connect(path)
    index.executescript(SCHEMA)
    (token,) = index.execute("SELECT max(token) FROM position").fetchone()
    with quorate.connect(url) as db, db.bucket(bucket).changes(since=token) as feed:
        for count, event in enumerate(feed, 1):
            apply(index, event)
            if event.kind == "caught_up" or count % EVENTS_PER_COMMIT == 0:
                index.execute("REPLACE INTO position VALUES (1, ?)", [feed.token])
                index.commit()


def apply(index: sqlite3.Connection, event: quorate.FeedEvent[bytes]) -> None:
    if event.kind == "reset":
        index.execute("DELETE FROM search")
        index.execute("DELETE FROM keys")
    elif event.kind in ("put", "delete"):
        name = (event.group or b"", event.key)
        removed = index.execute("DELETE FROM keys WHERE group_key = ? AND key = ? RETURNING id", name).fetchall()
        index.executemany("DELETE FROM search WHERE rowid = ?", removed)
        if event.found:
            # Concurrent writes leave several values, and any of them may match.
            body = b"\n".join(event.found.values).decode(errors="replace")
            row = index.execute("INSERT INTO keys (group_key, key) VALUES (?, ?)", name).lastrowid
            index.execute("INSERT INTO search (rowid, body) VALUES (?, ?)", (row, body))


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit("usage: mirror.py URL BUCKET DATABASE")
    mirror(*sys.argv[1:])
