"""The generated glue of both bindings is current, and the hand-written classes agree with its sources."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

from quorate._connect import ConnectOptions

ROOT = Path(__file__).resolve().parents[2]
TABLE = tomllib.loads((ROOT / "bindings/table.toml").read_text(encoding="utf-8"))


def test_the_generated_files_are_current() -> None:
    subprocess.run([sys.executable, ROOT / "bindings/generate", "--check"], check=True)


def test_connect_documents_exactly_the_options_of_the_table() -> None:
    assert set(ConnectOptions.__annotations__) == set(TABLE["client_options"])


def test_every_kind_of_error_has_a_class_in_both_languages() -> None:
    def names(pattern: str, path: str) -> set[str]:
        return set(re.findall(pattern, (ROOT / path).read_text(encoding="utf-8"))) - {"Quorate"}

    kinds = names(r'=> \("(\w+)", details\)', "sdk-rust/src/error.rs") | set(TABLE["errors"])
    assert names(r"class (\w+)Error\b", "sdk-python/python/quorate/errors.py") == kinds
    assert names(r"class (\w+)Error\b", "sdk-node/src/errors.ts") == kinds - {"ForkedClient"}
