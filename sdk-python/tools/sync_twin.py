"""Writes the blocking client (`_sync*.py`) from the one for asyncio (`_async*.py`).

    python tools/sync_twin.py            writes it
    python tools/sync_twin.py --check    fails if it is not what would be written

The two have the same methods with the same documentation. The replacements below are the differences; each of them must match,
so that this tool is kept up to date with the source.
"""

from __future__ import annotations

import argparse
import pathlib
import re
import sys

PACKAGE = pathlib.Path(__file__).resolve().parents[1] / "python" / "quorate"

HEADER = '''"""The blocking client. Generated from `{source}` by `tools/sync_twin.py`: change that file."""
'''

SOURCES = ("_async.py", "_async_datatypes.py", "_async_ranking.py")

# Pattern and replacement, in this order. First what only asyncio has, then words.
REPLACEMENTS: tuple[tuple[str, str], ...] = (
    (r'\A""".*?"""\n', ""),
    (r"from asyncio import .*\n", ""),
    (r"from inspect import isawaitable\n", ""),
    (r"from typing import TypeVar\n", ""),
    (r"ClassVar, TypeVar\n", "ClassVar\n"),
    (r'\n_R = TypeVar\("_R"\)(\n(?=\n\nclass (_AsyncDatatype|AsyncRanking)))?', ""),
    (r"_async_(datatypes|ranking)", r"_sync_\1"),
    # A blocking call is not cancelled here: the native module does it when a signal handler raises.
    (
        r"( +)call = (self\._calls\..*)\n +try:\n +return await call\n +except .*:\n +self\._calls\.withdraw\(call\)\n +raise\n",
        r"\1return \2\n",
    ),
    (r"\n    async def _ended\(.*?\n            raise\n", ""),
    (r"\n    def __await__\(.*?\n        return self\n", ""),
    (r"\n    async def aclose\(.*?\n        await self\.close\(\)\n", ""),
    (r"\n\nasync def _merged\(.*?\n    return .*\n", ""),
    (r"await _merged\(update, (merge\(values\))\)", r"\1"),
    (r"AsyncMerge, (BucketDefaults, .*Level), ", r"\1, Merge, "),
    (r" \| Awaitable\[T \| UpdateAction\]", ""),
    (r"AsyncMerge", "Merge"),
    (r"AsyncIterator, Awaitable, Callable, Generator, Iterable", "Callable, Iterable, Iterator"),
    (r"AsyncIterator", "Iterator"),
    (r"await self\._ended\((.*)\)(:?)\n", r"\1\2\n"),
    (r"for (\w+) in page:\n +yield \1\n", "yield from page\n"),
    (r" async for ", " for "),
    (r"async def ", "def "),
    (r"\(await (db|carts)\.(get|lookup|explain)\(([^()]*)\)\)", r"\1.\2(\3)"),
    (r"async with await ", "with "),
    (r"await ", ""),
    (r"__aenter__", "__enter__"),
    (r"__aexit__", "__exit__"),
    (r"connect_async", "connect"),
    (r"Async(Client|Bucket|Group|Keyspace|Lock|Watch|Feed|Changes|Datatype|Counter|Set|Map|Ranking)", r"\1"),
    (r"anext\(", "next("),
    (r"__aiter__", "__iter__"),
    (r"__anext__", "__next__"),
    (r"StopAsyncIteration", "StopIteration"),
    (r"between tasks, threads and event loops", "between threads"),
)


def twins() -> dict[str, str]:
    """The blocking client's files, by name."""
    sources = {name: (PACKAGE / name).read_text(encoding="utf-8") for name in SOURCES}
    for pattern, replacement in REPLACEMENTS:
        compiled = re.compile(pattern, re.DOTALL if ".*?" in pattern else 0)
        if not any(map(compiled.search, sources.values())):
            raise SystemExit(f"nothing in {SOURCES} matches {pattern!r}: the tool has to follow the source")
        sources = {name: compiled.sub(replacement, source) for name, source in sources.items()}
    for name, source in sources.items():
        if left := re.search(r".*\b(await|async|asyncio|_?Async\w*|Future)\b.*", source):
            raise SystemExit(f"{name} has a line that the tool can't translate: {left[0]}")
    return {name.replace("_async", "_sync"): HEADER.format(source=name) + source for name, source in sources.items()}


def main() -> int:
    """Writes or checks the file. Returns the exit status."""
    arguments = argparse.ArgumentParser(description="Writes _sync*.py from _async*.py.")
    arguments.add_argument("--check", action="store_true", help="only say whether it is up to date")
    check: bool = arguments.parse_args().check
    for name, source in twins().items():
        path = PACKAGE / name
        if not check:
            path.write_text(source, encoding="utf-8")
        elif not path.exists() or path.read_text(encoding="utf-8") != source:
            print(f"{name} is not up to date: python tools/sync_twin.py", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
