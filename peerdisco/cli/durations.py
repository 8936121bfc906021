"""The type of options that take a duration; commands get seconds."""

from __future__ import annotations

from peerdisco_common.durations import parse_duration


def duration(text: str | float) -> float:
    """Seconds. click shows this function's name in help."""
    seconds = parse_duration(text) if isinstance(text, str) else text
    if seconds is None:
        raise ValueError(f"{text!r} is not a duration: use a unit, as in 30s, 90m, 12h or 7d")
    return seconds
