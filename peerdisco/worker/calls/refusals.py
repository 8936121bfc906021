"""Recognises a server's "too many requests" in the exception of any HTTP client. Pure.

httpx, requests and the OpenAI client have the status at `error.response`; aiohttp and urllib at the
error itself. So none of them is imported.
"""

from __future__ import annotations

import math
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz
from typing import Any

from peerdisco.worker.failure import CAUSES_MAX, add_note

STATUSES = (429, 503)
PAUSES_S = (0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0)
"""The least pause after each refusal of an item; with one more it fails."""
RETRY_AFTER_S_MAX = 3600.0
"""If a server asks for a longer pause, the item fails."""


def pause_asked(error: BaseException | None, wall: float) -> float | None:
    """The seconds of `Retry-After`, or 0 without one; None if the error is no such refusal."""
    for _ in range(CAUSES_MAX):
        if error is None:
            break
        with suppress(Exception):  # any attribute of a user's class may raise
            for holder in (getattr(error, "response", None), error):
                status = getattr(holder, "status_code", None) or getattr(holder, "status", None)
                if status in STATUSES:
                    return _retry_after(getattr(holder, "headers", None) or {}, wall)
        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        error = error.exceptions[0] if isinstance(error, ExceptionGroup) else cause
    return None


def pause_after_refusal(error: BaseException, refusals: int, asked_s: float) -> float | None:
    """How long an item waits for its next try; None if it fails, which a note then explains."""
    if asked_s > RETRY_AFTER_S_MAX:
        add_note(error, f"The call is given up, since the server asks to wait {asked_s:,.0f} s.")
    elif refusals > len(PAUSES_S):
        add_note(error, f"The call is given up, since the server has refused it {refusals} times.")
    else:
        return max(asked_s, PAUSES_S[refusals - 1])
    return None


def _retry_after(headers: Any, wall: float) -> float:
    named = {str(name).lower(): str(value) for name, value in headers.items()}
    for name, unit_s in (("retry-after-ms", 0.001), ("retry-after", 1.0)):
        with suppress(KeyError, ValueError):
            if 0 <= (seconds := float(named[name]) * unit_s) < math.inf:
                return seconds
    if (until := parsedate_tz(named.get("retry-after", ""))) is None:
        return 0.0
    sent = parsedate_tz(named.get("date", ""))  # the server's clock may differ from ours
    return max(0.0, mktime_tz(until) - (mktime_tz(sent) if sent else wall))
