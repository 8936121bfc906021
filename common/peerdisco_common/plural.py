"""A number with its noun, for messages. Pure."""

from __future__ import annotations


def plural(count: int, noun: str) -> str:
    """`1 entry`, `2 entries`, `0 blobs`; the noun is a regular one, given in the singular."""
    if count == 1:
        return f"1 {noun}"
    return f"{count} {noun[:-1]}ies" if noun.endswith(("ry", "py")) else f"{count} {noun}s"
