"""Checks a history of calls and results against docs/concepts/guarantees.md. It knows nothing of nodes or faults.

It extends the rules of `tests/support/history/src/checker/hot_key.rs` to regions, expiry and data types. Every written
value is unique. A set, map or group counts as one key whose siblings are its members.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import accumulate
from math import inf

# Each kind of key has a bucket of the same name.
REGISTERS = ("plain", "lww", "session", "cache", "strong")
COLLECTIONS = ("set", "map", "group")
COUNTERS = ("counter", "ranking")
SEQUENCES = ("ticket", "lock")
# Registers that are read through a secondary index. Transactions write the orders.
INDEXED = ("indexed", "order")
# Transactions add one to both numbers of a pair, by increments (`add`) or by reads and conditional puts (`update`).
PAIR = "pair"
LAST_WRITER_WINS = ("lww", "cache")
STRONG = ("strong", *SEQUENCES, "order", PAIR)

SESSION_TTL_SECONDS = 15
LOCK_TTL_SECONDS = 10
# How early or late a value, a lock or a deadline may expire, however wrong one node's clock is.
TOLERANCE_SECONDS = 2
HTTP_TIMEOUT_SECONDS = 2
# How long after its failure a write in doubt may still replace others. Its value may appear at any time.
DOUBT_SECONDS = 45


@dataclass(eq=False, slots=True)
class Call:
    kind: str
    key: str
    # `put` and `delete` have no context. `update` and `take` replace or remove what they read; `add` replaces nothing.
    # `add` also takes and releases a lock. `lease` takes one if it is free, and lets it expire.
    op: str
    value: int | None = None
    region: str = "eu"
    level: str = "quorum"
    began: float = 0
    ended: float = 0
    # `ok`, `failed` or `doubt`.
    outcome: str = "ok"
    # The values or the number that the call read.
    found: tuple[int, ...] = ()
    # What `rank` read, in three requests: all members with their scores from `top`, the key's rank, and the count.
    standings: tuple = ()
    # The first and the last time at which `add` saw that it held its lock.
    held: tuple[float, ...] = ()
    # The latest deadline that a proxy can have given the call.
    deadline: float = inf
    # A read after all writes have stopped and replicated.
    is_final: bool = False
    client: str = ""
    error: str = ""


def check(history: Iterable[Call]) -> list[str]:
    """Returns the violations, each beginning with the name of its rule."""
    keys, locks, ranks = defaultdict(list), defaultdict(list), []
    for call in history:
        if call.kind == "lock":
            locks[call.key].append(call)
        if call.op == "rank":
            ranks += [call] if call.outcome == "ok" else []
        elif call.outcome == "ok" or (call.outcome == "doubt" and call.op != "get"):
            keys[call.kind, call.key].append(call)
    violations = list(_check_standings(ranks, {key: keys[kind, key] for kind, key in keys if kind == "ranking"}))
    for calls in locks.values():
        violations += [*_check_exclusion(calls), *_check_refusals(calls)]
    for (kind, _), calls in keys.items():
        writes, views = [call for call in calls if call.op != "get"], defaultdict(list)
        for read in (call for call in calls if call.op == "get"):
            views[None if read.is_final or kind in STRONG else read.region].append(read)
        for region, reads in views.items():
            visible = {write for write in writes if _is_visible(write, region)}
            rule = _check_values if kind in REGISTERS + INDEXED + COLLECTIONS else _check_totals
            violations += rule(writes, visible, reads)
        if kind in SEQUENCES:
            # A lock that is taken with Redis's `SET NX` has no fencing token.
            numbered = [write for write in writes if not (write.op == "lease" and write.client.endswith(" redis"))]
            violations += _check_sequence([write for write in numbered if write.outcome == "ok"])
        final = [call for call in calls if call.is_final]
        if len({read.found for read in final}) > 1:
            violations.append(f"diverged: {final}")
    return violations


def by_score(scores: dict[str, int]) -> list[list]:
    """The members of a ranking with their scores, in the order of `top`."""
    return sorted(([key, score] for key, score in scores.items() if score), key=lambda pair: (-pair[1], pair[0]))


def _is_visible(write: Call, region: str | None) -> bool:
    """Whether later reads in the region must reflect the write. Those without a region reflect all."""
    is_local = write.level == "quorum" and write.region == region
    return write.outcome == "ok" and (region is None or write.level == "each_quorum" or is_local)


def _check_values(writes: list[Call], visible: set[Call], reads: list[Call]) -> Iterator[str]:
    """Replays the calls in order of time, tracking the writes that are not certain to be overwritten."""
    initial = Call(reads[0].kind, reads[0].key, "delete", began=-inf, ended=-inf)
    by_value = {write.value: write for write in writes}
    current, contested = {initial}, set()
    candidates: dict[Call, set[Call]] = {}
    events = [(time, is_end, call) for call in writes + reads for is_end, time in enumerate((call.began, call.ended))]
    for _, is_end, call in sorted(events, key=lambda event: event[:2]):
        if call.op == "get" and not is_end:
            candidates[call] = set(current)
        elif call.op == "get":
            possible = candidates.pop(call)
            yield from _check_read(call, possible, (possible & visible) - contested, by_value)
            if call.kind == "strong":
                # Later reads cannot go back behind this one.
                shown = {write for write in possible if write.value in (call.found or (None,))}
                floor = max(call.began, min((write.began for write in shown), default=-inf))
                current = {write for write in current if write in shown or _applied_by(write) >= floor}
        elif not is_end:
            contested.update(write for write in current if _may_replace(call, write))
            contested.update(call for write in current if _may_replace(write, call))
            for each in (current, *candidates.values()):
                each.add(call)
        elif call in visible:
            current = {write for write in current - {initial} if not _overwrites(call, write)}


def _check_read(read: Call, possible: set[Call], required: set[Call], by_value: dict) -> Iterator[str]:
    ttl = SESSION_TTL_SECONDS if read.kind == "session" else inf

    def may_be_absent(write: Call) -> bool:
        return write.value is None or read.kind == "cache" or read.ended > write.began + ttl - TOLERANCE_SECONDS

    for value in read.found:
        write = by_value.get(value)
        if not write or write.began > read.ended:
            yield f"invented: {value} in {read}"
        elif write.outcome == "ok" and write not in possible:
            yield f"returned: {write} in {read}"
        elif read.began > _applied_by(write) + ttl + TOLERANCE_SECONDS:
            yield f"unexpired: {write} in {read}"
    has_siblings = read.kind not in LAST_WRITER_WINS + STRONG
    shows_absence = (has_siblings or not read.found) and any(map(may_be_absent, possible))
    if not shows_absence and not any(write.value in read.found for write in possible):
        yield f"stale: {read} has none of {possible}"
    elif has_siblings:
        missing = (write for write in required if write.ended < read.began and write.value not in read.found)
        yield from (f"lost: {write} in {read}" for write in missing if not may_be_absent(write))
    elif len(read.found) > 1:
        yield f"siblings: {read}"


def _applied_by(write: Call) -> float:
    return write.ended + (DOUBT_SECONDS if write.outcome == "doubt" else 0)


def _ordered_by(write: Call) -> float:
    """The write can't replace those that begin after this time."""
    return min(_applied_by(write), write.deadline + TOLERANCE_SECONDS)


def _may_replace(write: Call, other: Call) -> bool:
    if write.op in ("update", "take") and write.outcome == "ok":
        return other.value in write.found
    return write.op != "add" and _ordered_by(write) >= other.began


def _overwrites(write: Call, other: Call) -> bool:
    quorums_overlap = write.kind in STRONG or (write.region == other.region and other.level != "available")
    return write.op != "add" and _ordered_by(other) < write.began and (quorums_overlap or other.value in write.found)


def _check_totals(writes: list[Call], visible: set[Call], reads: list[Call]) -> Iterator[str]:
    """Every write adds one."""
    begun, acknowledged = sorted(write.began for write in writes), sorted(write.ended for write in visible)
    for read in reads:
        least, most = bisect_left(acknowledged, read.began), bisect_left(begun, read.ended)
        if len(set(read.found)) > 1:
            yield f"torn: {read}"
        elif not least <= max(read.found, default=0) <= most:
            yield f"miscounted: {read} is not from {least} to {most}"


def _check_standings(reads: list[Call], members: dict[str, list[Call]]) -> Iterator[str]:
    """The scores in `top` are gets. Ranks and counts can lag, but can't exceed the members that were added."""
    added = {}
    for member, calls in members.items():
        writes = [call for call in calls if call.op == "add"]
        added[member] = min((write.began for write in writes), default=inf)
        gets = [replace(read, key=member, found=(dict(read.standings[0]).get(member, 0),)) for read in reads]
        # No rank means no score.
        gets += [read for read in reads if read.key == member and not read.standings[1]]
        for region in {read.region for read in reads}:
            visible = {write for write in writes if _is_visible(write, region)}
            yield from _check_totals(writes, visible, [get for get in gets if get.region == region])
    for read in reads:
        (top, rank, count), known = read.standings, {member for member in added if added[member] < read.ended}
        if top != by_score(dict(top)) or dict(top).keys() - known or max(rank or 0, count) > len(known):
            yield f"misranked: {read}"


def _check_exclusion(calls: list[Call]) -> Iterator[str]:
    """No two calls hold a lock at once, including those that then fail to release it."""
    holds = [(*call.held, call) for call in calls if call.held]
    leases = (call for call in calls if call.op == "lease" and call.outcome == "ok")
    holds += [(call.ended, call.began + LOCK_TTL_SECONDS - TOLERANCE_SECONDS, call) for call in leases]
    holder, held_until = None, -inf
    for start, end, call in sorted(holds, key=lambda hold: hold[0]):
        if start < min(end, held_until):
            yield f"shared: {call} while {holder}"
        if end > held_until:
            holder, held_until = call, end


def _check_refusals(calls: list[Call]) -> Iterator[str]:
    """A lease is refused only while another call may hold the lock."""
    holders = [call for call in calls if call.outcome != "failed" or call.held]
    for call in calls:
        if call.op == "lease" and call.outcome == "failed" and call.error.startswith("conflict"):
            since = call.began - LOCK_TTL_SECONDS - TOLERANCE_SECONDS
            if not any(other.began < call.ended and _applied_by(other) > since for other in holders):
                yield f"unexpired: {call} with no holder"


def _check_sequence(calls: list[Call]) -> Iterator[str]:
    """Strong increments and lock tokens are unique, and rise in real time."""
    calls = sorted(calls, key=lambda call: call.found)
    latest_starts = accumulate((call.began for call in calls), max)
    for lower, latest_start, call in zip(calls, latest_starts, calls[1:], strict=False):
        if lower.found == call.found or call.ended < latest_start:
            yield f"unordered: {call} after {lower}"
