"""What the command lines of the comparisons share."""

from __future__ import annotations

import argparse
from typing import Any


def positive(kind: type) -> Any:
    """The numbers of a kind above zero, as argparse wants it."""

    def parsed(text: str) -> Any:
        number = kind(text)
        if number <= 0:
            raise argparse.ArgumentTypeError(f"{text} is not above zero")
        return number

    return parsed
