"""`Join`: the columns of a join, and its statement. Next: `joins.py`, for how its rows meet."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.plan.sql_steps import (
    FIRST,
    KEY,
    LEFT,
    RIGHT,
    SECOND,
    Keys,
    Partitioning,
    SqlStep,
    columns_of,
)
from peerdisco.dataset.sql.engine import Engine, quoted
from peerdisco.dataset.sql.expressions import JOIN, Expression, Use
from peerdisco.dataset.sql.types import fed_type
from peerdisco.dataset.sql.uses import check_uses, is_function
from peerdisco.dataset.tables.schemas import (
    UNKNOWN,
    Wanted,
    common_of,
    family,
    field_of,
    lowered,
    names_of,
)
from peerdisco.errors import BadQuery


@dataclass(frozen=True)
class Join(SqlStep):
    """Rows of two inputs with equal keys; `broadcast` is what the user has asked for.

    Attributes:
        suffix: For the names of the right side that the left one has too.
        where: What must also hold for two rows to be partners.
        asof: A column of each side: a row's partner is the latest that is not later.
    """

    keys: tuple[Keys, Keys]
    how: str
    broadcast: bool | None
    suffix: str = ""
    where: Expression | None = None
    asof: tuple[str, str] | None = None

    def __str__(self) -> str:
        pairs = [a if a == b else f"{a} = {b}" for a, b in zip(*self.keys, strict=True)]
        details = [f"on {', '.join(pairs)}"] * bool(pairs)
        details += [f"as of {self.asof[0]}"] if self.asof else []
        details += [f"where {self.where.shown}"] if self.where else []
        return " ".join([self.how if details else "cross", "join", *details])

    @property
    def only_filters(self) -> bool:
        return self.how in ("semi", "anti")

    @property
    def is_plain(self) -> bool:
        """Whether it has keys and nothing else, and its columns keep their names."""
        return bool(self.keys[0]) and not (self.suffix or self.where or self.asof)

    @property
    def is_symmetric(self) -> bool:
        """Whether either side may be the one that DuckDB holds in memory."""
        return self.how in ("inner", "full", "right") and not self.asof

    def keeps_unmatched(self, side: int) -> bool:
        return self.how in (("full", "right") if side else ("full", "left", "anti"))

    def reads(self, side: int) -> Iterable[str]:
        return (*self.keys[side], *(self.asof[side : side + 1] if self.asof else ()))

    def uses(self, side: int) -> list[Use]:
        times = [Use(self.asof[side], within=("compare_lessthan",))] if self.asof else []
        return [*(Use(key, within=(JOIN,)) for key in self.keys[side]), *times]

    def needs(self, side: int, wanted: Wanted) -> Wanted:
        wanted = () if side and self.only_filters else wanted
        if wanted is None or (side and self.asof):  # all its columns decide ties
            return None
        names = lowered([*wanted, *(self.where.columns if self.where else ())])
        # A column gets the suffix only if both sides still have it.
        return super().needs(side, names | {n.removesuffix(self.suffix.lower()) for n in names})

    def shuffle_keys(self, side: int) -> Keys:
        return self.keys[side]

    def partitioning(self, *inputs: Partitioning) -> Partitioning:
        left, right = inputs
        if self.how in ("left", "right", "full"):
            return None
        if self.how == "inner" and left and right and self.is_plain:
            return tuple(a | b for a, b in zip(left, right, strict=True))
        return left

    def origin(self, name: str) -> Expression:
        is_merged = self.how == "full" and name.lower() in self._common_keys
        return Expression("", name, (name,), is_column=not is_merged)

    def named(self, *schemas: pa.Schema) -> Sequence[pa.Schema]:
        left, right = schemas
        added = [right.field(old).with_name(new) for old, new in self._added(left, right).items()]
        keys = [one for one in right if one.name.lower() in self._common_keys]
        sides = [left, pa.schema([*added, *keys])]
        return sides[::-1] if self.how == "right" else sides

    @property
    def _common_keys(self) -> dict[str, int]:
        """The place of each key that both sides call alike, and that the result has once."""
        pairs = enumerate(zip(*self.keys, strict=True))
        return {a.lower(): place for place, (a, b) in pairs if a.lower() == b.lower()}

    def _added(self, left: pa.Schema, right: pa.Schema) -> dict[str, str]:
        """The new name for each column of the right side that the result or `where` has."""
        shared, taken = set(self._common_keys), lowered(left.names)
        if self.asof and not self.suffix:
            shared |= lowered(self.asof[:1]) & lowered(self.asof[1:])
        names = (name for name in names_of(right) if name.lower() not in shared)
        added = {name: name + self.suffix * (name.lower() in taken) for name in names}
        if self.only_filters:
            used = lowered(self.where.columns if self.where else ())
            added = {old: new for old, new in added.items() if new.lower() in used}
        new = [name.lower() for name in added.values()]
        clashes = [n for n in added.values() if n.lower() in taken or new.count(n.lower()) > 1]
        if clashes:
            remedy = "another suffix=" if self.suffix else 'suffix="_r"'
            raise BadQuery(
                f"both sides have the column {' and '.join(map(repr, dict.fromkeys(clashes)))}: "
                f"pass {remedy}, or drop or rename it on one side"
            )
        return added

    def statement(self, engine: Engine, *schemas: pa.Schema, is_mirrored: bool = False) -> str:
        """With `is_mirrored`, DuckDB holds the left side in memory, and not the right one."""
        left, right = schemas
        # The columns of a side without rows matter if a condition reads them, or nulls fill them.
        needed = (
            one for side, one in enumerate(schemas) if self.where or self.keeps_unmatched(1 - side)
        )
        if any(UNKNOWN in one.names for one in needed) and (self.where or not self.only_filters):
            raise BadQuery(
                "one side has no rows, so its columns are unknown: pass schema= where it is read "
                "or made"
            )
        added = self._added(left, right)
        columns = [self._left_column(name) for name in left.names]
        columns += [f"{RIGHT}.{quoted(new)}" for new in added.values() if not self.only_filters]
        if UNKNOWN in right.names and UNKNOWN not in left.names and self.how != "anti":
            columns.append(f"NULL AS {quoted(UNKNOWN)}")
        sides, how = [FIRST, self._right_side(right, added)], self.how
        if is_mirrored:
            sides, how = sides[::-1], how.replace("right", "left")
        joined = f" {'ASOF ' * bool(self.asof)}{how} JOIN ".join(sides)
        return f"SELECT {', '.join(columns)} FROM {joined} ON {self._condition(engine, *schemas)}"

    def _left_column(self, name: str) -> str:
        own, place = f"{LEFT}.{quoted(name)}", self._common_keys.get(name.lower())
        if place is None or not self.keeps_unmatched(1):
            return own
        other = f"{RIGHT}.{_right_key(place)}"
        return f"{f'coalesce({own}, {other})' if self.how == 'full' else other} AS {quoted(name)}"

    def _right_side(self, schema: pa.Schema, added: Mapping[str, str]) -> str:
        """Its keys get names of their own, so that none in `where` is ambiguous."""
        keys = [f"{quoted(name)} AS {_right_key(n)}" for n, name in enumerate(self.reads(1))]
        columns = [*keys, *(f"{quoted(old)} AS {quoted(new)}" for old, new in added.items())]
        latest = ""
        if self.asof:
            order = ", ".join(f"{RIGHT}.{quoted(name)} DESC" for name in schema.names)
            keys = [f"{RIGHT}.{quoted(name)}" for name in self.reads(1)]
            latest = (
                f"QUALIFY row_number() OVER (PARTITION BY {', '.join(keys)} ORDER BY {order}) = 1"
            )
        return f"(SELECT {', '.join(columns) or 'NULL'} FROM {SECOND} {latest}) AS {RIGHT}"

    def _condition(self, engine: Engine, left: pa.Schema, right: pa.Schema) -> str:
        tests = []
        for place, (one, other) in enumerate(zip(self.reads(0), self.reads(1), strict=True)):
            operands = _operands(engine, field_of(left, one), field_of(right, other), place)
            tests.append((" = " if place < len(self.keys[0]) else " >= ").join(operands))
        if self.where:
            fields = [field for schema in self.named(left, right) for field in schema]
            check_uses(self.where.uses, fields)
            known = lowered(field.name for field in fields)
            for name in filter(is_function, lowered(use.column for use in self.where.uses) - known):
                raise BadQuery(f'column "{name}" not found')
            tests.append(f"({self.where.text})")
        return " AND ".join(tests) or "true"


def _right_key(place: int) -> str:
    return quoted(f"{KEY} {place}")


def _operands(engine: Engine, left: pa.Field, right: pa.Field, place: int) -> list[str]:
    """Two keys in such types that only those are equal which a shuffle brings together."""
    kinds = left.type, right.type
    if not _can_match(*kinds):
        raise BadQuery(
            f"{left.name} is {left.type} and {right.name} is {right.type}, so they never match: "
            "convert one with with_columns"
        )
    sides = [f"{LEFT}.{quoted(left.name)}", f"{RIGHT}.{_right_key(place)}"]
    has_floats = any(pa.types.is_floating(one) for kind in kinds for one in types_within(kind))
    if left.type != right.type and has_floats:  # DuckDB would compare integers as the narrower
        common = "DOUBLE"
        if left.type.num_fields:
            both = pa.schema({KEY: common_of(left.name, kinds)})
            common = str(columns_of(engine, f"FROM {FIRST}", both)[0][1])
        sides = [
            f"{side}{'::VARCHAR' * pa.types.is_decimal(kind)}::{common}"
            for side, kind in zip(sides, kinds, strict=True)
        ]
    return sides


def _can_match(left: pa.DataType, right: pa.DataType) -> bool:
    is_disguised = fed_type(left) != left or fed_type(right) != right
    if is_disguised and left != right and pa.null() not in (left, right):
        return False
    try:
        common_of(KEY, [left, right])
    except BadQuery:
        return family(left) == family(right)
    return True
