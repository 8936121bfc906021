"""Formats a count with the singular or plural of a noun.

Pure: it does no I/O and reads no clock.
"""


def plural(count: int, noun: str) -> str:
    """Join a count and a regular noun, given in the singular: `1 entry`, `2 entries`."""
    if count == 1:
        return f"1 {noun}"
    return f"{count} {noun[:-1]}ies" if noun.endswith(("ry", "py")) else f"{count} {noun}s"
