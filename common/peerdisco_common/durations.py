"""Human-readable durations, such as `90m`, `7d` or `1h30m`."""

from __future__ import annotations

import re

UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 7 * 86400}
_PART = re.compile(r"([0-9]{1,12}(?:\.[0-9]+)?) ?([smhdw])")


def parse_duration(text: str) -> float | None:
    """The seconds that numbers with units stand for; None for any other text."""
    if not re.fullmatch(f"(?:{_PART.pattern})+", text):
        return None
    return sum(float(number) * UNITS[unit] for number, unit in _PART.findall(text))
