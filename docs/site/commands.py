#!/usr/bin/env python3
"""Prints the command reference as Markdown, from the help of a `quorate` binary: `commands.py BINARY`."""

import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator

INTRODUCTION = """# Command reference

`quorate help COMMAND` prints the same text. For conventions, exit codes and file formats, see
[Using the command line](../guides/command-line.md).
"""

# An option's line, and the indented or empty lines that describe it.
OPTION = re.compile(r"^(?:  -\w, | {6}|  )(?P<flag>--?\w[\w-]*).*\n(?:(?: {7}.*)?\n)*", re.MULTILINE)
EMPTY_SECTION = re.compile(r"^[A-Z][\w ]*:\n(?! )", re.MULTILINE)
# An option with the same description in this many commands is printed once. Options that only the commands of one
# family share, such as those of `kv map`, are easier to read in place.
COMMON_FROM = 20
OMITTED = ("--help", "--version")


def helps(binary: str, command: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], str]]:
    """The help of a command, followed by that of its subcommands."""
    # The help shows the values of environment variables, which must not end up in the manual.
    text = subprocess.check_output([binary, "help", *command], env={}, text=True)
    yield command, text
    listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (\S+)", listing, re.MULTILINE):
        if name != "help":
            yield from helps(binary, (*command, name))


def section(command: tuple[str, ...], text: str, common: list[str]) -> str:
    """A command's help, in which a list of names takes the place of the common options."""
    accepted = []
    for option in OPTION.finditer(text):
        is_common = option[0].rstrip() in common
        if is_common:
            accepted.append(f"`{option['flag']}`")
        if is_common or option["flag"] in OMITTED:
            text = text.replace(option[0], "", 1)
    heading = "#" * max(2, len(command) + 1)
    note = f"\n[Common options](#common-options): {', '.join(accepted)}.\n" if accepted else ""
    return f"{heading} {' '.join(('quorate', *command))}\n\n{fenced(EMPTY_SECTION.sub('', text))}{note}"


def fenced(text: str) -> str:
    return f"```text\n{text.rstrip()}\n```\n"


def page(binary: str) -> str:
    commands = dict(helps(binary))
    options = [option for text in commands.values() for option in OPTION.finditer(text)]
    uses = Counter(option[0].rstrip() for option in options if option["flag"] not in OMITTED)
    common = [description for description, count in uses.items() if count >= COMMON_FROM]
    sections = [section(command, text, common) for command, text in commands.items()]
    return "\n".join([INTRODUCTION, *sections, "## Common options\n", fenced("\n\n".join(common))])


if __name__ == "__main__":
    print(page(sys.argv[1]), end="")
