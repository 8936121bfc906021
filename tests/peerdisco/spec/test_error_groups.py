"""Errors in groups."""

from functools import reduce

import pytest

from peerdisco.spec.reports.error_groups import (
    GROUPS_MAX,
    Example,
    Failing,
    create_group,
    locate_group,
    with_group,
)
from peerdisco_common.codec import encode

pytestmark = pytest.mark.ci


def error(number, message, line=0, node="ada"):
    trace = f'  File "/{node}/job.py", line {line}, in f\n    f()\n{message}' if line else ""
    return locate_group(
        create_group(Failing.ATTEMPT, Example(number, message), trace), "map", node, 1.0
    )


def test_one_type_raised_at_one_place_is_one_group():
    errors = [
        error(0, "KeyError: 'a'", 7),
        error(1, "KeyError: 'b'", 7, "bob"),
        error(1, "KeyError: 'b'", 7, "bob"),
        error(2, "KeyError: 'a'", 8),
        error(3, "OSError: 'a'", 7),
        error(4, "timed out after 61 s"),
        error(5, "timed out after 62 s"),
    ]
    groups = reduce(with_group, errors, ())
    assert [[0, 1], [2], [3], [4, 5]] == [[e.number for e in one.examples] for one in groups]
    assert (3, (("ada", 1), ("bob", 2))) == (groups[0].count, groups[0].nodes)


def test_any_number_of_errors_is_counted_in_limited_space():
    errors = (error(n, "E: " + "x" * 9000, n % 100 + 1, f"n{n}") for n in range(1000))
    groups = reduce(with_group, errors, ())
    assert (GROUPS_MAX + 1, 1000) == (len(groups), sum(group.count for group in groups))
    assert len(encode(groups)) < 150_000
