"""Reads how long an HTTP server asks its client to wait."""

from collections.abc import Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime


def parse_retry_after(headers: Mapping[str, str]) -> float | None:
    """Return the `Retry-After` delay in seconds, or None if it is missing or invalid.

    A date is compared with the response's `Date` header, because our clock may differ.
    """
    value = headers.get("Retry-After", "").strip()
    if value.isdecimal():
        return float(value)
    with suppress(ValueError, TypeError, OverflowError):
        wait = parsedate_to_datetime(value) - parsedate_to_datetime(headers.get("Date", ""))
        return max(0.0, wait.total_seconds())
    return None
