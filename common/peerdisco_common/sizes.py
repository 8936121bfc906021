"""Human-readable sizes, such as `512M`, `2GB` or `1.5 gib`. Units are powers of 1024."""

from __future__ import annotations

import re

UNITS = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
_SIZE = re.compile(r"(?P<number>[0-9]{1,12}(\.[0-9]+)?) ?(?P<unit>[KMGT])(I?B)?")


def parse_size(text: str) -> int | None:
    """The bytes that a number with a unit stands for; None for any other text."""
    size = _SIZE.fullmatch(text.upper())
    return None if size is None else int(float(size["number"]) * UNITS[size["unit"]])


def format_size(size: int) -> str:
    """Bytes in the largest unit that they fill, such as `1.5 GB`."""
    for name, unit in reversed(UNITS.items()):
        if size >= unit:
            return f"{size / unit:.{0 if size >= 10 * unit else 1}f} {name}B"
    return f"{size} bytes"
