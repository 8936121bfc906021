"""Checks the arguments of a dataset's methods, and accepts those that people pass by habit."""

from __future__ import annotations

import datetime as dt
import math
import operator
import secrets
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate, pairwise
from numbers import Number, Real
from typing import Any, Literal

import numpy as np

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.python_steps import DRAW_BITS, Draw
from peerdisco.dataset.sql.expressions import Sql, column, expression
from peerdisco.dataset.tables.batches import FORMATS
from peerdisco.dataset.tables.schemas import lowered
from peerdisco.errors import BadQuery

Format = Literal["arrow", "pandas", "polars", "numpy", "rows"]
Names = str | Sequence[str]
"""One name, or a list of them."""
Result = str | Sql | float | bool | None
"""The SQL of a column, or a constant that is no text."""

JOINS = ("inner", "left", "right", "full", "semi", "anti", "cross")
_OTHER_JOINS = {
    **{f"{how}outer": how for how in ("left", "right", "full")},
    **{f"left{how}": how for how in ("semi", "anti")},
    "outer": "full",
}
_CONSTANTS = (Number, bytes, dt.date, dt.time, dt.timedelta)


def spread(given: Iterable[Any]) -> tuple[Any, ...]:
    """Arguments, with the items of each list among them in its place."""
    lists = (one if isinstance(one, list | tuple) else [one] for one in given)
    return tuple(item for one in lists for item in one)


def unique(method: str, *given: Names) -> tuple[str, ...]:
    """Some names of columns. Raises TypeError for none, and BadQuery for one that is repeated."""
    if not (names := spread(given)):
        raise TypeError(f"{method} needs at least one column")
    if len(lowered(column(name).shown for name in names)) < len(names):
        raise BadQuery(f"{method} names a column twice: {', '.join(names)}")
    return names


def with_constants(results: Mapping[str, Any]) -> dict[str, str | Sql]:
    """The SQL of some `Result`s. Raises TypeError for a function."""
    found = {}
    for name, given in results.items():
        if callable(given):
            raise TypeError(f"{name}= takes SQL, such as 'price * 2'; a function goes to map")
        value = given.item() if isinstance(given, np.number | np.bool_) else given
        is_constant = value is None or isinstance(value, _CONSTANTS)
        found[name] = Sql("$constant", {"constant": value}) if is_constant else value
    return found


def counted(name: str, value: int, least: int) -> int:
    """An integer argument. Raises TypeError and ValueError."""
    if (count := operator.index(value)) < least:
        raise ValueError(f"{name} must be {least} or more; got {value}")
    return count


def known_format(name: str) -> str:
    """The format of batches. Raises BadQuery."""
    if name not in FORMATS:
        raise BadQuery(f"unknown format {name!r}: use one of {', '.join(FORMATS)}")
    return name


def draws_of(shares: Sequence[float], seed: int | None) -> list[Draw]:
    """A draw for each share of the rows; no two keep the same row. Raises ValueError."""
    for share in shares:
        if not (isinstance(share, Real) and 0 <= float(share) <= 1):
            raise ValueError(
                f"a share of the rows is from 0 to 1; got {share!r:.100}. For a number of rows, "
                'use sort("random()").limit(n)'
            )
    own = str(secrets.randbits(64) if seed is None else operator.index(seed))
    sums = accumulate(map(float, shares), initial=0.0)
    ends = (int((1 << DRAW_BITS) * (1 if math.isclose(one, 1) else one)) for one in sums)
    return [Draw(own, range(start, end)) for start, end in pairwise(ends)]


def join_of(
    on: Names | Mapping[str, str] | None,
    how: str,
    broadcast: bool | None,
    suffix: str,
    where: str | Sql | None,
    asof: str | Mapping[str, str] | None,
) -> Join:
    """The step for the arguments of `Dataset.join`. Raises BadQuery and TypeError."""
    how = _OTHER_JOINS.get(str(how).replace("_", ""), how)
    if how not in JOINS:
        raise BadQuery(f"unknown how={how!r:.100}: use one of {', '.join(JOINS)}")
    if broadcast and how == "full":
        raise BadQuery("a full join cannot broadcast: no task would know what has no partner")
    if not isinstance(suffix, str):
        raise TypeError(
            f"suffix is one text, for the right side, such as '_r'; got {suffix!r:.100}"
        )
    if how == "cross" and (on or asof):
        raise BadQuery("a cross join pairs all rows: leave out either how=, or on= and asof=")
    if not (on or where or asof or how == "cross"):
        raise TypeError("join needs at least one column as on=, or where=, asof= or how='cross'")
    condition = None if where is None else expression(where)
    if condition and (condition.is_random or condition.unnests):
        raise BadQuery(f"cannot join where {condition.shown}: use random() and unnest() before")
    return Join(
        _pairs("on", on) if on else ((), ()),
        "inner" if how == "cross" else how,
        None if broadcast is None else bool(broadcast),
        suffix,
        condition,
        None if asof is None else _times(asof, how, has_condition=condition is not None),
    )


def _pairs(name: str, given: Names | Mapping[str, str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    left = unique(name, *([given] if isinstance(given, str) else given))
    return left, tuple(column(given[k]).shown for k in left) if isinstance(given, Mapping) else left


def _times(asof: str | Mapping[str, str], how: str, *, has_condition: bool) -> tuple[str, str]:
    left, right = _pairs("asof", asof)
    if len(left) > 1 or how not in ("inner", "left"):
        raise BadQuery("asof= names one column, in an inner or a left join")
    if has_condition:
        raise BadQuery(
            "with asof=, where= could hold before or after the latest row is chosen: filter the "
            "other side before the join, or the result after it"
        )
    return left[0], right[0]
