"""Keys and values of all types are returned unchanged by real nodes."""

import datetime as dt
import decimal
import enum
import json
import threading
import uuid
import zoneinfo
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any, NamedTuple

import pytest

from peerdisco import Job, JobError, result_iterator

WAIT_S = 60


@dataclass(frozen=True)
class Visit:
    """A class that no node has."""

    page: str
    at: dt.datetime


class Place(NamedTuple):
    row: int
    column: int


class Colour(enum.Enum):
    RED = 1


MOMENT = dt.datetime(2026, 7, 1, 12, tzinfo=dt.UTC)
VALUES: list[Any] = [
    Visit("start", MOMENT),
    [Place(1, 2), Colour.RED],
    uuid.UUID(int=7),
    PurePosixPath("a/b"),
    MOMENT.astimezone(zoneinfo.ZoneInfo("Europe/Berlin")),
    decimal.Decimal("1.50"),
]


def count(records, params):
    from peerdisco.util import kvgroup

    for key, ones in kvgroup(sorted(records)):
        yield str(type(key)), sum(ones)


def test_equal_times_of_different_zones_are_one_group(cluster):
    """Each task uses another time zone."""

    def moments(hours, params):
        zone = dt.timezone(dt.timedelta(hours=int(hours)))
        yield MOMENT.astimezone(zone), 1
        yield Visit("start", MOMENT.astimezone(zone)).at, 1

    job = Job("zones", cluster).run(
        input=[f"raw://{hours}" for hours in range(6)], map=moments, reduce=count, partitions=7
    )
    assert [12] == [total for _, total in result_iterator(job.wait(timeout=WAIT_S))]


def test_data_is_read_without_trust(three, cluster, peerdisco):
    values = VALUES  # by value: the tests are no modules that nodes have

    def yields(line, params):
        yield from enumerate(values)

    job = Job("values", cluster).run(input=["raw://x"], map=yields)
    read = dict(result_iterator(job.wait(timeout=WAIT_S)))
    assert [read[number] for number in range(len(VALUES))] == VALUES
    assert [type(read[number]) for number in range(len(VALUES))] == list(map(type, VALUES))
    records = ("job", "results", job.name, "--records")
    lines = dict(
        line.split("\t") for line in peerdisco(*records, peer=three[1].http).stdout.splitlines()
    )
    assert lines["0"] == "Visit(page='start', at='2026-07-01 12:00:00+00:00')"
    assert lines["1"] == "[Place(1, 2), Colour.RED]"
    assert lines["3"] == "a/b"
    encoded = peerdisco(*records, "--json", peer=three[2].http).stdout.splitlines()
    assert [0, {"page": "start", "at": "2026-07-01T12:00:00Z"}] in map(json.loads, encoded)


def test_a_value_that_cannot_be_stored_is_reported_with_its_record(cluster):
    def locks(line, params):
        yield "fine", [1]
        yield "odd", threading.Lock()

    job = Job("locks", cluster).run(input=["raw://x"], map=locks)
    with pytest.raises(
        JobError, match=r"record 2, \('odd', <unlocked.*cannot pickle '_thread.lock'"
    ):
        job.wait(timeout=WAIT_S)
