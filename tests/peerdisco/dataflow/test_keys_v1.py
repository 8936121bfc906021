"""Jobs of wire version 1 are partitioned as by the first release, whose nodes may take part."""

from __future__ import annotations

import collections
import datetime as dt
import decimal
import fractions
import ipaddress
import uuid
from dataclasses import dataclass, field
from pathlib import PurePosixPath, PureWindowsPath
from typing import Any

import pytest

from peerdisco.dataflow import default_partition
from peerdisco.dataflow.collect import labeller

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("both_loops")]


@dataclass(frozen=True)
class Edge:
    """A key as programs define them."""

    source: Any
    target: Any
    weight: int = field(default=1, compare=False)


RELEASED: list[tuple[Any, int]] = [
    ("word", 3287381265),
    ("naïve", 3574563174),
    ("\ud800", 499426600),
    (b"word", 3287381265),
    (7, 3162651188),
    (-1, 2347774553),
    (2**70, 837879396),
    (2.5, 3034016945),
    (float("nan"), 585543575),
    (None, 2566269134),
    (True, 1440849665),
    (("a", 1, None), 1377372903),
    (("a", ("b", 2.5), b"c"), 2331883261),
    ([1, "a"], 1611420525),
    (frozenset("abc"), 1834876252),
    ({"a": 1, "b": 2}, 1203183127),
    (1 + 2j, 175383482),
    (decimal.Decimal("1.5"), 610824480),
    (fractions.Fraction(1, 3), 2640608891),
    (dt.date(2026, 12, 18), 4234526471),
    (dt.datetime.fromisoformat("2026-12-18T22:00"), 1451676275),
    (dt.datetime(2026, 12, 18, 22, tzinfo=dt.UTC), 3031813725),
    (dt.datetime(2026, 12, 19, 0, tzinfo=dt.timezone(dt.timedelta(hours=2))), 2852469732),
    (dt.time(22, 5), 3531439462),
    (dt.timedelta(1), 1735971551),
    (uuid.UUID(int=7), 1739512265),
    (ipaddress.ip_address("192.0.2.1"), 136073498),
    (PurePosixPath("a/b"), 1437126287),
    (PureWindowsPath("A"), 3517305314),
    (range(3), 3819804718),
    (collections.deque([1]), 1507472820),
    (int, 1654251986),
    (len, 2048980619),
    (Edge("a", (1, "b"), weight=3), 153414953),
]


@pytest.mark.parametrize(("key", "label"), RELEASED, ids=lambda value: type(value).__name__)
def test_jobs_of_wire_version_1_keep_their_partitions(key, label):
    """Nodes of the first release may work on the same job, and they label as it stands here."""
    labels = labeller(1 << 32, None, None, wire=1)
    assert labels([key]) == [label]


def test_a_partition_function_may_build_on_the_default_one_in_any_wire_version():
    """All nodes of a job must agree, also those of the first release."""
    by_first = lambda key, partitions, params: default_partition(key[0], partitions)  # noqa: E731
    for wire in (1, 2):
        keys = [
            moment := dt.datetime(2026, 7, 1, 14, tzinfo=dt.timezone(dt.timedelta(hours=2))),
            moment.astimezone(dt.UTC),
        ]
        expected = labeller(97, None, None, wire)(keys)
        assert labeller(97, by_first, None, wire)([(key, 0) for key in keys]) == expected
        assert (expected[0] == expected[1]) is (wire == 2)
    assert default_partition(keys[0], 97) == expected[0]
