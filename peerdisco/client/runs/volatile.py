"""Recognizes the current time and random UUIDs among a job's constants.

A restarted program would compute other values, so its run would fail. UUIDs are recognized exactly,
by noting those that this process generates. The clock cannot be observed in that way, so a time is
suspected if it lies within the life of this process and has no known, repeatable source.
"""

from __future__ import annotations

import datetime as dt
import functools
import re
import time
import uuid
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import PurePath
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from peerdisco.client.runs.constants import CHARACTERS_MAX, ITEMS, Constant
from peerdisco.client.runs.current import Attempt
from peerdisco_common.bounded import BoundedDict

UUIDS_MAX = 100_000
KNOWN_VALUES_MAX = 10_000
SHIFTED_TIMES_MAX = 10
"""A job with more times than this contains data, some of which may match by chance."""
SHIFT_DAYS_MAX = 400
DAY_S = 86_400
EXACT_S = 0.001
"""The precision that is assumed for a time with a fraction of a second."""

_UUID_START = re.compile(r"(?<![0-9a-f])[0-9a-f]{8}")
_TIMESTAMP = re.compile(
    r"(?<!\d)(2\d{3})[-/]?(\d\d)[-/]?(\d\d)[T_ -]?(\d\d)[-:_]?(\d\d)(?:[-:_]?(\d\d)(?:\.(\d+))?)?"
    r"(Z|[+-]\d\d:?\d\d)?"
)
_EPOCH_DIGITS = re.compile(r"(?<![\w.])\d{10}(?:\d{3})?(?:\.\d+)?(?!\d)|(?<=_)\d{10}(?!\d)")
_EPOCH_S_MIN, _EPOCH_S_MAX = 1e9, 1e10


class _Time(NamedTuple):
    """A time in seconds since the epoch, which may have been rounded down by up to `precision`."""

    seconds: float
    precision: float

    def overlaps(self, start: float, end: float, days: int = 0) -> bool:
        """Return True if this time may lie between `start` and `end`.

        The time may first be shifted by up to `days` whole days in either direction.
        """
        shift = max(-days, min(days, round(((start + end) / 2 - self.seconds) / DAY_S))) * DAY_S
        return start - self.precision < self.seconds + shift < end + EXACT_S


class VolatileValues:
    """The times and UUIDs that would differ if this program restarted."""

    def __init__(self, attempt: Attempt) -> None:
        self._started_at = time.time_ns() / 1e9
        self._zones = (None, dt.UTC, *([ZoneInfo(attempt.timezone)] if attempt.timezone else []))
        self._folder = attempt.folder
        self._known_texts: BoundedDict[int, None] = BoundedDict(KNOWN_VALUES_MAX)
        self._run_times = (attempt.time, attempt.since)
        self._known_times: deque[float] = deque(maxlen=KNOWN_VALUES_MAX)
        self._uuids: BoundedDict[str, None] = BoundedDict(UUIDS_MAX)

    def watch_uuids(self, is_recorded: Callable[[], bool]) -> None:
        """Start recording the UUIDs that the program generates.

        A UUID is skipped if `is_recorded` returns True when it is generated.
        """

        def watch(generate: Callable[..., uuid.UUID]) -> Callable[..., uuid.UUID]:
            @functools.wraps(generate)
            def generate_and_note(*arguments: Any, **keywords: Any) -> uuid.UUID:
                value = generate(*arguments, **keywords)
                if not is_recorded():
                    self._uuids[value.hex[:8]] = None  # Programs often keep only these digits.
                return value

            return generate_and_note

        for name in vars(uuid).keys() & {"uuid1", "uuid4"}:
            setattr(uuid, name, watch(getattr(uuid, name)))

    def accept(self, constants: Sequence[Constant]) -> None:
        """Mark values as stable, because a restarted program receives them from the journal."""
        for _, value in constants:
            self._known_times += (found.seconds for found in self._find_times(value))
            for start in _find_uuid_starts(value):
                self._uuids.pop(start, None)
            if self._names_folder(value):
                self._known_texts[hash(value)] = None

    def find(self, constants: Sequence[Constant]) -> tuple[Constant, str] | None:
        """Find the first constant that would differ if the program restarted.

        Returns the constant and a phrase that describes it, or None.
        """
        for constant in constants:
            if any(start in self._uuids for start in _find_uuid_starts(constant.value)):
                return constant, "is a random UUID"
            if constant.path[0] == ITEMS and self._names_folder(constant.value):
                return constant, "contains the path of the run's temporary folder"
        timed = [(one, times) for one in constants if (times := self._find_times(one.value))]
        days = SHIFT_DAYS_MAX if len(timed) <= SHIFTED_TIMES_MAX else 0
        for constant, times in timed:
            if self._is_current(times, days):
                return constant, "seems to depend on the current time"
        return None

    def _names_folder(self, value: object) -> bool:
        is_text = isinstance(value, str | PurePath)
        return is_text and self._folder in str(value) and hash(value) not in self._known_texts

    def _is_current(self, readings: list[_Time], days: int) -> bool:
        """Return True if a value may come from the clock, as `now() - timedelta(days=1)` does."""
        now = time.time_ns() / 1e9
        suspects = [
            reading
            for reading in readings
            if reading.overlaps(self._started_at, now, days if reading.precision == EXACT_S else 0)
        ]
        known = (*self._run_times, *self._known_times) if suspects else ()
        return any(
            not any(suspect.overlaps(moment, moment, SHIFT_DAYS_MAX) for moment in known)
            for suspect in suspects
        )

    def _find_times(self, value: object) -> list[_Time]:
        """Return every point in time that a value could represent.

        A time without a time zone has several interpretations.
        """
        with suppress(ValueError, OverflowError, OSError):  # It is no time, or far from today.
            if isinstance(value, dt.datetime):
                return self._in_zones(value, EXACT_S if value.microsecond else 1)
            if isinstance(value, int | float):
                return list(_parse_epoch(value))
            if isinstance(value, str):
                return list(self._parse_text(value[:CHARACTERS_MAX]))
        return []

    def _parse_text(self, text: str) -> Iterator[_Time]:
        for digits in _EPOCH_DIGITS.findall(text):
            yield from _parse_epoch(float(digits))
        for year, month, day, hour, minute, second, fraction, zone in _TIMESTAMP.findall(text):
            clock = f"{hour}:{minute}:{second or '00'}.{fraction or 0}{zone}"
            with suppress(ValueError):
                value = dt.datetime.fromisoformat(f"{year}-{month}-{day}T{clock}")
                yield from self._in_zones(value, EXACT_S if fraction else 1 if second else 60)

    def _in_zones(self, value: dt.datetime, precision: float) -> list[_Time]:
        zones = self._zones if value.tzinfo is None else (value.tzinfo,)
        # The method of the base class treats the timestamps of pandas as local times too.
        return [
            _Time(dt.datetime.timestamp(value.replace(tzinfo=zone)), precision) for zone in zones
        ]


def _parse_epoch(number: float) -> Iterator[_Time]:
    for per_second in (1, 1e3, 1e6, 1e9):
        if _EPOCH_S_MIN < (seconds := number / per_second) < _EPOCH_S_MAX:
            yield _Time(seconds, EXACT_S if seconds % 1 else 1)


def _find_uuid_starts(value: object) -> list[str]:
    if isinstance(value, uuid.UUID):
        return [value.hex[:8]]
    return _UUID_START.findall(value[:CHARACTERS_MAX]) if isinstance(value, str) else []
