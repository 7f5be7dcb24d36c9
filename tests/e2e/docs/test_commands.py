"""Checks the command reference that `docs/build` generates, and the pages that refer to it."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import ROOT, binary


def generate() -> str:
    return subprocess.check_output([sys.executable, ROOT / "docs/site/commands.py", binary()], text=True)


@pytest.fixture(scope="module")
def sections() -> dict[str, str]:
    """The text of the reference, by heading."""
    parts = re.split(r"^##+ (.*)\n", generate(), flags=re.MULTILINE)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def test_every_command_with_a_man_page_has_a_section(sections: dict[str, str], tmp_path: Path) -> None:
    subprocess.run([binary(), "completions", "--man-pages", tmp_path], check=True)
    commands = {title.replace(" ", "-") for title in sections if title != "Common options"}
    assert commands == {page.stem for page in tmp_path.iterdir()}
    assert "quorate kv map put" in sections


def test_a_section_names_every_option_of_its_command(sections: dict[str, str]) -> None:
    for title in sections.keys() - {"Common options"}:
        text = subprocess.check_output([binary(), "help", *title.split()[1:]], text=True)
        named = set(re.findall(r"--\w[\w-]*", sections[title]))
        options = set(re.findall(r"^ {2}(?:-\w,| {3}) (--[\w-]+)", text, re.MULTILINE))
        assert options - named <= {"--help", "--version"}, title


def test_common_options_are_described_once(sections: dict[str, str]) -> None:
    assert sections["Common options"].count("--tls-server-name <NAME>") == 1
    assert "--tls-server-name <NAME>" not in sections["quorate kv put"]
    assert "`--tls-server-name`" in sections["quorate kv put"]
    assert "--if-value <" in sections["quorate kv put"]


def test_the_environment_stays_out_of_the_reference(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_TLS_CA", "/home/ann/ca.crt")
    assert "/home/ann" not in generate()


def test_the_manual_refers_only_to_commands_that_exist(sections: dict[str, str]) -> None:
    text = "".join(page.read_text() for page in (ROOT / "docs").rglob("*.md"))
    named = {f"quorate {command}" for command in re.findall(r"`quorate help ([a-z -]+)`", text)}
    assert named
    assert named <= sections.keys()
