"""Parses and formats sizes and durations, such as `512M` and `1h30m`.

Pure: it does no I/O and reads no clock.

Sizes that a user types are in powers of 1024. Listings and the web UI show sizes in powers of 1000.
"""

import re

UNKNOWN = "\N{EN DASH}"
SIZE_UNITS = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
_DECIMAL_UNITS = ("kB", "MB", "GB", "TB", "PB")
_SIZE = re.compile(r"(?P<number>[0-9]{1,12}(\.[0-9]+)?) ?(?P<unit>[KMGT])(I?B)?")
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 7 * 86400}
_PART = re.compile(r"([0-9]{1,12}(?:\.[0-9]+)?) ?([smhdw])")


def parse_size(text: str) -> int | None:
    """Parse a size such as `512M` into bytes; None if the text is not a size."""
    found = _SIZE.fullmatch(text.upper())
    return None if found is None else int(float(found["number"]) * SIZE_UNITS[found["unit"]])


def format_size(size: int) -> str:
    """Format bytes in powers of 1024, for comparison with a size that a user typed: `1.5 GB`."""
    for name, unit in reversed(SIZE_UNITS.items()):
        if size >= unit:
            return f"{size / unit:.{0 if size >= 10 * unit else 1}f} {name}B"
    return f"{size} bytes"


def size(count: int) -> str:
    """Format bytes in powers of 1000: `1.4 MB`. A negative count is shown as unknown."""
    if count < 0:
        return UNKNOWN
    if count < 1000:
        return f"{count} B"
    value = count / 1000
    unit = 0
    while value >= 999.5 and unit < len(_DECIMAL_UNITS) - 1:
        value /= 1000
        unit += 1
    digits = 0 if value >= 99.95 else 1
    return f"{value:.{digits}f} {_DECIMAL_UNITS[unit]}"


def parse_duration(text: str) -> float | None:
    """Parse a duration such as `1h30m` into seconds; None if the text is not a duration."""
    if not re.fullmatch(f"(?:{_PART.pattern})+", text):
        return None
    return sum(float(number) * _SECONDS[unit] for number, unit in _PART.findall(text))


def duration(text: str | float) -> float:
    """Parse a command-line duration into seconds. click shows this function's name in its help."""
    seconds = parse_duration(text) if isinstance(text, str) else text
    if seconds is None:
        raise ValueError(f"{text!r} is not a duration: use a unit, as in 30s, 90m, 12h or 7d")
    return seconds


def span(seconds: float) -> str:
    """Format a duration: `0.4 s`, `12 s`, `3 min 20 s`, `5 h 2 min`, `3 d 4 h`."""
    seconds = max(seconds, 0.0)
    if seconds < 9.95:
        return f"{seconds:.1f} s"
    whole = round(seconds)
    for large, small, unit_large, unit_small in (
        (86400, 3600, "d", "h"),
        (3600, 60, "h", "min"),
        (60, 1, "min", "s"),
    ):
        if whole >= large:
            return f"{whole // large} {unit_large} {whole % large // small} {unit_small}"
    return f"{whole} s"


def brief_span(seconds: float) -> str:
    """Format a duration like `span`, but in milliseconds below one second: `12 ms`."""
    return f"{max(seconds, 0.0) * 1000:.0f} ms" if seconds < 0.9995 else span(seconds)
