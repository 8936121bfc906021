"""Warnings that point at the user's code, and hints for names that are not known."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterable

_OWN = __name__.partition(".")[0]


def warn(sentence: str) -> None:
    """Warn at the line of the user's program that led here."""
    level, frame = 1, sys._getframe()  # noqa: SLF001 - what `warnings` itself counts
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith(_OWN):
        level, frame = level + 1, frame.f_back
    warnings.warn(sentence, stacklevel=level)


def did_you_mean(name: str, known: Iterable[str], likeness: float = 0.6) -> str:
    """The end of a sentence about an unknown name: the nearest known one, if one is near."""
    from difflib import get_close_matches  # only mistakes need it

    return "".join(f"; did you mean {one}?" for one in get_close_matches(name, known, 1, likeness))
