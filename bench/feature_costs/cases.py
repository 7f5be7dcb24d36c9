"""What is timed, on which data, and what its results must be. Data only."""

from typing import NamedTuple

LIBRARIES = ("rust", "python", "node")
WITHOUT_PROXY = (*LIBRARIES, "http", "command")
INTERFACES = (*WITHOUT_PROXY, "proxy")

# Patterns for `Step.expect`. `$changed` is the value followed by `-changed`.
VALUE, CHANGED, KEY, LINE = "$value(?!-changed)", "$changed", r"key-\d{12}", r"sku-\d+"


class Step(NamedTuple):
    """Calls of one operation. Keys and items are `prefix` and a number, and `name` is a counter, set, group or such."""

    operation: str
    calls: int = 1
    # A regular expression, and how often it must match in the replies for each call.
    expect: tuple[str, int] | None = None
    # The keys, members or rows in each call.
    items: int = 0
    value_bytes: int = 100
    # If set, the value is an order with this many lines, as JSON.
    lines: int = 0
    number: int = 1000
    in_flight: int = 1
    # How many different keys the calls use, if not one each.
    keys: int = 0
    # `$turn` is new in each turn, except in `Data` and in cases that only read it, where it is `base`.
    name: str = "box-$turn"
    prefix: str = "$turn-key-"
    # A codec (`json`, `dataclass` or `pydantic`), `session` or `stale`.
    handle: str = ""


class Data(NamedTuple):
    """A bucket and its content, which is loaded once for all cases, interfaces and rounds."""

    name: str
    steps: tuple[Step, ...] = ()
    options: str = ""
    # Whether it would slow other buckets, or they it.
    needs_own_cluster: bool = False


class Case(NamedTuple):
    name: str
    data: Data
    timed: Step
    # Untimed steps of each turn. A case that has neither only reads its data.
    before: tuple[Step, ...] = ()
    after: Step | None = None
    # Whether the job grows with the size. If not, only its surroundings do, and its time should stay the same.
    grows: bool = True
    # Of these, it runs on all that have its operation.
    interfaces: tuple[str, ...] = INTERFACES
    needs_empty_cluster: bool = False


def number(*allowed: int) -> tuple[str, int]:
    """Expects one of these numbers in each reply."""
    return rf"\b(?:{'|'.join(map(str, allowed))})\b.*", 1


def growing(calls: int, scale: int) -> tuple[int, int]:
    """How many calls to make together, and how many one by one, where their number is the size."""
    return max(1, calls * scale // 4), max(1, calls * scale // 50)


def cases(scale: int, calls: int) -> list[Case]:
    """`scale` is 1 for the small size. `calls` is how often an interface repeats a short call to get a stable time."""
    families = (single_keys, many_keys, data_types, groups, rankings, changes, codecs, whole_clusters)
    return [case for family in families for case in family(scale, calls)]


EMPTY = Data("empty")
STRONG = "--conflict-rule strong"


def single_keys(scale: int, calls: int) -> list[Case]:
    """The values grow from 100 bytes to 10 kB. Where there is none, or many calls are in flight, the calls do."""

    def each(operation: str, expect: tuple[str, int] | None = None, handle: str = "") -> Step:
        return Step(operation, calls, expect, value_bytes=100 * scale, keys=200, handle=handle)

    def holds(pattern: str, count: int = calls) -> Step:
        return Step("get_many", expect=(pattern, count), items=calls, value_bytes=100 * scale)

    fill = Step("put_many", items=200, value_bytes=100 * scale)
    values, strong = Data("values", (fill,)), Data("strong", (fill,), STRONG)
    compressed = Data("compressed", (fill,), "--compression zstd")
    get, put, stored = each("get", (VALUE, 1)), each("put"), holds(VALUE)
    existing, expiring = (fill._replace(items=calls),), (each("put_with_ttl")._replace(in_flight=64),)
    small = Data("small", (Step("put_many", items=200),))
    burst, few = growing(calls, scale)
    puts, burst_stored = Step("put", burst, in_flight=64), Step("get_many", expect=(VALUE, burst), items=burst)
    cache = Data("cache", options="--max-bytes 1MB --when-full evict", needs_own_cluster=True)
    return [
        Case("get", values, get),
        Case("get, 64 in flight", small, Step("get", burst, (VALUE, 1), in_flight=64, keys=200)),
        Case("get, 64 connections", small, Step("get_on_connections", 2 * calls * scale, in_flight=64, keys=200)),
        Case("get, strong", strong, get, interfaces=WITHOUT_PROXY),
        Case("get, compressed", compressed, get),
        Case("get, bounded staleness", values, each("get", (VALUE, 1), "stale"), interfaces=LIBRARIES),
        Case("exists", values, each("exists", ("(?i)true|1", 1)), grows=False),
        Case("put", EMPTY, put, after=stored),
        Case("put, 64 in flight", EMPTY, puts, after=burst_stored),
        Case("put, 64 in flight, with a feed", Data("logged", options="--feed 1d"), puts, after=burst_stored),
        # A later key may evict an earlier one, so only a new one can be checked.
        Case("put, 64 in flight, cache", cache, puts, after=Step("put_then_get", 1, (VALUE, 1), prefix="$turn-new-")),
        Case("put, strong", strong, put, after=stored, interfaces=WITHOUT_PROXY),
        Case("put, compressed", compressed, put, after=stored),
        Case("put with a TTL", EMPTY, each("put_with_ttl"), after=stored),
        Case("put if absent", strong, each("put_if_absent"), after=stored),
        Case("delete", EMPTY, each("delete"), existing, holds(VALUE, 0), grows=False),
        Case("update", EMPTY, each("update"), existing, holds(CHANGED)),
        Case("compare and set", strong, each("compare_and_set"), existing, holds(CHANGED)),
        Case("touch", EMPTY, each("touch"), expiring, stored, grows=False),
        Case("expire", EMPTY, each("expire"), existing, stored),
        Case("get and renew", EMPTY, each("get_and_renew", (VALUE, 1)), expiring),
        Case(
            "session",
            EMPTY,
            Step("put_then_get", few, (VALUE, 1), handle="session"),
            after=Step("get", few, (VALUE, 1)),
        ),
        Case("increment", strong, Step("increment", few, keys=1), after=Step("get", 1, number(1000 * few))),
        Case("lock and release", strong, Step("lock", few, (r"(?i)true|\bok\b", 1), keys=1, prefix="lock-")),
    ]


def many_keys(scale: int, _calls: int) -> list[Case]:
    keys, rows = 100 * scale, 500 * scale
    put, get = Step("put_many", items=keys), Step("get_many", expect=(VALUE, keys), items=keys)
    # The first scan of a bucket reads all buckets, and builds an index for the later ones.
    index = Step("scan")
    loaded, gone = Data("loaded", (put, index)), get._replace(expect=(VALUE, 0))
    needles = Data("needles", (put, Step("put_many", items=10, prefix="needle-key-"), index))
    table, stored = Data("table", (Step("put_many", items=rows),)), Step("get_many", 1, (VALUE, rows), rows)
    native = (*LIBRARIES, "http")
    return [
        Case("get many", loaded, get),
        Case("get many, strong", Data("loaded-strong", (put,), STRONG), get, interfaces=native),
        Case("put many", EMPTY, put, after=get),
        Case("put many, strong", Data("empty-strong", options=STRONG), put, after=get, interfaces=native),
        Case("delete many", EMPTY, Step("delete_many", items=keys), (put,), gone),
        Case("scan", loaded, Step("scan", expect=(KEY, keys))),
        Case("scan values", loaded, Step("scan_values", expect=(VALUE, keys), items=keys)),
        Case("scan a prefix of 10 keys", needles, Step("scan", expect=(KEY, 10), prefix="needle-key-")),
        Case("empty a bucket", Data("emptied"), Step("empty_bucket"), (put,), gone),
        Case("load", EMPTY, Step("load", items=rows), after=stored),
        Case("load, blind", EMPTY, Step("load_blind", items=rows), after=stored),
        Case("dump", table, Step("dump", expect=(VALUE, rows), items=rows)),
        Case("verify a load", table, Step("verify", items=rows)),
    ]


def data_types(scale: int, calls: int) -> list[Case]:
    size, some, (burst, few) = 10 * scale, calls // 4 + 1, growing(calls, scale)
    add, members = Step("set_add", items=size), Step("set_get", expect=(KEY, size))
    fill, fields = Step("map_fill", items=size), Step("map_get", some, (VALUE, size))
    total, count = Step("counter_get", 1, number(1000 * few)), Step("map_increment", some, keys=1, prefix="count-")
    hot, hot_total = Step("counter_add", burst, in_flight=64), Step("counter_get", 1, number(1000 * burst))
    return [
        Case("counter add", EMPTY, Step("counter_add", few), after=total),
        Case("counter add, 64 in flight", EMPTY, hot, after=hot_total),
        Case("counter add, idempotent", EMPTY, Step("counter_add_once", few), after=total),
        Case("counter get", Data("counter", (Step("counter_add"),)), Step("counter_get", few, number(1000))),
        Case("set add many", EMPTY, add, after=members),
        Case("set add and remove one", EMPTY, Step("set_add_and_remove", some, prefix="new-"), (add,), members, False),
        Case("set get", Data("set", (add,)), members._replace(calls=some)),
        Case("map put", EMPTY, Step("map_put", some, keys=1), (fill,), Step("map_get", 1, (CHANGED, 1)), grows=False),
        Case("map increment", EMPTY, count, (fill,), Step("map_get", 1, number(1000 * some)), grows=False),
        Case("map get", Data("map", (fill,)), fields),
    ]


def groups(scale: int, calls: int) -> list[Case]:
    size, some = 1000 * scale, calls // 4 + 1
    fill, page = Step("group_fill", items=size), Step("group_page", some, (VALUE, 100))
    group, log = Data("group", (fill, page._replace(calls=1))), Data("log", (fill._replace(items=size // 10),))
    put, left = Step("group_put", calls, name="box-base"), Step("group_count", 1, number(10))
    return [
        Case("group put", log, put, after=page._replace(calls=1, name="box-base"), grows=False),
        Case("group list a page", group, page, grows=False),
        Case("group list all", group, Step("group_read", expect=(VALUE, size))),
        Case("group count", group, Step("group_count", expect=number(size))),
        Case("group trim", EMPTY, Step("group_trim"), (fill._replace(items=size // 20),), left),
    ]


def rankings(scale: int, calls: int) -> list[Case]:
    size, last = 100 * scale, "last-key-"
    steps = Step("ranking_add", size, in_flight=256), Step("ranking_add", prefix=last, number=500), Step("ranking_top")
    ranking, add = Data("ranking", steps), Step("ranking_add", calls, name="box-base", number=700)
    added = Step("ranking_score", calls, number(700), name="box-base", in_flight=64)
    reads = {
        "score": Step("ranking_score", calls, number(500), keys=1, prefix=last),
        # Redis counts from 0.
        "rank": Step("ranking_rank", calls, number(size, size + 1), keys=1, prefix=last),
        "top": Step("ranking_top", calls, (KEY, 10)),
        "around": Step("ranking_around", calls, (KEY, 6), keys=1, prefix=last),
    }
    return [
        Case("ranking add", Data("rising", steps), add, after=added, grows=False),
        *(Case(f"ranking {name}", ranking, step, grows=False) for name, step in reads.items()),
    ]


def changes(scale: int, _calls: int) -> list[Case]:
    size = 100 * scale
    publish, read = Step("publish", items=size), Step("watch", expect=(VALUE, size), number=size)
    feed = Data("feed", options="--feed 1d")
    return [
        Case("watch, catching up", Data("watched"), read, (Step("watch_token"), publish)),
        Case("feed, catching up", feed, read._replace(operation="feed"), (Step("feed_token"), publish)),
    ]


def codecs(scale: int, calls: int) -> list[Case]:
    """Beside Valkey, the same client converts directly, as with `json.loads` and a constructor."""
    lines, some, found = 2 * scale, calls // 4 + 1, []
    orders = Data("orders", (Step("put", lines=lines),))
    for codec, interfaces in (("json", LIBRARIES), ("dataclass", ("python",)), ("pydantic", ("python",))):
        put = Step("put", some, lines=lines, handle=codec)
        get = put._replace(operation="get", expect=(LINE, lines), keys=1)
        found += [
            Case(f"codec {codec}, get", orders, get, interfaces=interfaces),
            Case(f"codec {codec}, put", EMPTY, put, after=get._replace(calls=1, handle=""), interfaces=interfaces),
        ]
    return found


def whole_clusters(scale: int, calls: int) -> list[Case]:
    rows, tenants = 500 * scale, 100 * scale
    # At 200 calls, the first puts fill the nodes' watch history.
    spread = Step("put_in_bucket", 10 * calls, value_bytes=3000, in_flight=64, keys=tenants, prefix="tenant-")
    buckets = Data("tenants", (spread._replace(calls=60 * calls),), needs_own_cluster=True)
    spread_stored = Step("get_in_bucket", 1, (VALUE, 1), value_bytes=3000, prefix="tenant-")
    watched = Data("beside-watches", (Step("hold_watches", 10, items=3 * scale, in_flight=10),), "", True)
    put, stored = Step("put", calls // 8 + 1), Step("get", calls // 8 + 1, (VALUE, 1))
    saved = Data("saved", (Step("put_many", items=rows), Step("backup")), needs_own_cluster=True)
    backup, intact = Step("backup"), Step("backup_verify")
    change, restored = Step("put_many", items=rows // 100), Step("get_many", 1, (VALUE, rows), rows, prefix="base-key-")
    return [
        Case("put, many buckets", buckets, spread, after=spread_stored, grows=False),
        # The proxy has its own bucket, whose setup would double the watches.
        Case("put, beside idle watches", watched, put, after=stored, grows=False, interfaces=WITHOUT_PROXY),
        Case("backup", saved, backup, after=intact),
        Case("backup, 1% more", saved, backup._replace(name="box-base"), (change,), intact._replace(name="box-base")),
        Case("backup restore", saved, Step("restore", name="box-base"), after=restored, needs_empty_cluster=True),
    ]
