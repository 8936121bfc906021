"""The `Join` plan step: its output columns and its SQL statement.

`joins.py` decides whether the join uses a broadcast or a shuffle.
"""

from collections import Counter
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
    output_columns,
)
from peerdisco.dataset.sql.conditions import is_range
from peerdisco.dataset.sql.engine import Engine, quoted
from peerdisco.dataset.sql.expressions import JOIN, Expression, Use
from peerdisco.dataset.sql.types import to_duckdb_type
from peerdisco.dataset.sql.uses import check_uses, is_function
from peerdisco.dataset.tables.schemas import (
    UNKNOWN,
    RequiredColumns,
    common_column_type,
    find_field,
    lowercase_names,
    type_family,
    visible_names,
)
from peerdisco.errors import BadQuery

STREAMED_BYTES_MIN = 4 << 20
"""A left, semi or anti join is mirrored only if that saves this much, as it reorders the rows."""

_MIRRORED = {
    "left": "right JOIN",
    "right": "left JOIN",
    "semi": "JOIN BY (TYPE right_semi)",
    "anti": "JOIN BY (TYPE right_anti)",
}


@dataclass(frozen=True)
class Join(SqlStep):
    """A plan step that joins two inputs.

    Attributes:
        keys: The left and the right key columns.
        how: The join type, such as "inner" or "left".
        broadcast: The user's choice, or None to let the planner decide.
        suffix: Appended to right column names that also exist on the left side.
        where: An additional condition that matching rows must satisfy.
        asof: The left and the right time column of an as-of join.
    """

    keys: tuple[Keys, Keys]
    how: str
    broadcast: bool | None
    suffix: str = ""
    where: Expression | None = None
    asof: tuple[str, str] | None = None

    def __str__(self) -> str:
        pairs = [a if a == b else f"{a} = {b}" for a, b in zip(*self.keys, strict=True)]
        details = [f"on {', '.join(pairs)}"] if pairs else []
        details += [f"as of {self.asof[0]}"] if self.asof else []
        details += [f"where {self.where.shown}"] if self.where else []
        return " ".join([self.how if details else "cross", "join", *details])

    @property
    def only_filters(self) -> bool:
        return self.how in ("semi", "anti")

    @property
    def is_plain(self) -> bool:
        """Whether this is a plain equi-join, without `suffix`, `where` or `asof`."""
        return bool(self.keys[0]) and not (self.suffix or self.where or self.asof)

    @property
    def is_symmetric(self) -> bool:
        """Whether DuckDB can build its hash table from either side of the join."""
        return not self.asof and (bool(self.keys[0]) or not self.only_filters)

    @property
    def sql_type(self) -> str:
        """The type of the join in its SQL statement."""
        return self.how

    def builds_on_left(self, left_bytes: float, right_bytes: float) -> bool:
        """Return True if the hash table of a symmetric join should hold the left side."""
        margin = STREAMED_BYTES_MIN if self.how == "left" or self.only_filters else 0
        return left_bytes + margin < right_bytes

    def keeps_unmatched(self, side: int) -> bool:
        return self.how in (("full", "right") if side else ("full", "left", "anti"))

    def reads(self, side: int) -> Iterable[str]:
        return (*self.keys[side], *(self.asof[side : side + 1] if self.asof else ()))

    def uses(self, side: int) -> list[Use]:
        times = [Use(self.asof[side], within=("compare_lessthan",))] if self.asof else []
        return [*(Use(key, within=(JOIN,)) for key in self.keys[side]), *times]

    def needs(self, side: int, wanted: RequiredColumns) -> RequiredColumns:
        wanted = () if side and self.only_filters else wanted
        # An as-of join breaks ties by all right columns.
        if wanted is None or (side and self.asof):
            return None
        names = lowercase_names([*wanted, *(self.where.columns if self.where else ())])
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

    def list_copies(self, *schemas: pa.Schema) -> Sequence[str]:
        left, right = schemas
        if not self.is_plain or self.how == "full":
            return ()
        for left_key, right_key in zip(*self.keys, strict=True):
            kinds = {find_field(left, left_key).type, find_field(right, right_key).type}
            if len(kinds) > 1 and not all(map(pa.types.is_integer, kinds)):
                return ()
        return [*left.names, *self._right_names(left, right).values()]

    def named(self, *schemas: pa.Schema) -> Sequence[pa.Schema]:
        left, right = schemas
        added = [
            right.field(old).with_name(new) for old, new in self._right_names(left, right).items()
        ]
        keys = [field for field in right if field.name.lower() in self._common_keys]
        sides = [left, pa.schema([*added, *keys])]
        return sides[::-1] if self.how == "right" else sides

    @property
    def _common_keys(self) -> dict[str, int]:
        """The keys that have the same name on both sides, mapped to their positions."""
        pairs = enumerate(zip(*self.keys, strict=True))
        return {a.lower(): position for position, (a, b) in pairs if a.lower() == b.lower()}

    def _right_names(self, left: pa.Schema, right: pa.Schema) -> dict[str, str]:
        """Map the right side's column names to their names in the join result or condition."""
        shared = set(self._common_keys)
        taken = lowercase_names(left.names)
        if self.asof and not self.suffix:
            shared |= lowercase_names(self.asof[:1]) & lowercase_names(self.asof[1:])
        names = (name for name in visible_names(right) if name.lower() not in shared)
        added = {name: name + self.suffix if name.lower() in taken else name for name in names}
        if self.only_filters:
            used = lowercase_names(self.where.columns if self.where else ())
            added = {old: new for old, new in added.items() if new.lower() in used}
        counts = Counter(map(str.lower, added.values()))
        clashes = [n for n in added.values() if n.lower() in taken or counts[n.lower()] > 1]
        if clashes:
            remedy = "another suffix=" if self.suffix else 'suffix="_r"'
            raise BadQuery(
                f"both sides have the column {' and '.join(map(repr, dict.fromkeys(clashes)))}: "
                f"pass {remedy}, or drop or rename it on one side"
            )
        return added

    def statement(self, engine: Engine, *schemas: pa.Schema, is_mirrored: bool = False) -> str:
        """Return the SQL statement of the join.

        With `is_mirrored`, DuckDB builds its hash table from the left side instead of the right.
        """
        left, right = schemas
        # An empty side needs a schema if `where` reads its columns or an outer join pads them.
        needed = (
            schema
            for side, schema in enumerate(schemas)
            if self.where or self.keeps_unmatched(1 - side)
        )
        if any(UNKNOWN in schema.names for schema in needed) and (
            self.where or not self.only_filters
        ):
            raise BadQuery(
                "one side of the join has no rows, so its columns are unknown: pass schema= where "
                "that side is read or created"
            )
        added = self._right_names(left, right)
        columns = [self._left_column(name) for name in left.names]
        columns += [f"{RIGHT}.{quoted(new)}" for new in added.values() if not self.only_filters]
        if UNKNOWN in right.names and UNKNOWN not in left.names and self.how != "anti":
            columns.append(f"NULL AS {quoted(UNKNOWN)}")
        sides = [FIRST, self._right_side(right, added)]
        operator = f"{'ASOF ' if self.asof else ''}{self.sql_type} JOIN"
        if is_mirrored:
            sides.reverse()
            operator = _MIRRORED.get(self.sql_type, operator)
        joined = f" {operator} ".join(sides)
        return f"SELECT {', '.join(columns)} FROM {joined} ON {self._condition(engine, *schemas)}"

    def _left_column(self, name: str) -> str:
        left = f"{LEFT}.{quoted(name)}"
        position = self._common_keys.get(name.lower())
        if position is None or not self.keeps_unmatched(1):
            return left
        right = f"{RIGHT}.{_right_key(position)}"
        return f"{f'coalesce({left}, {right})' if self.how == 'full' else right} AS {quoted(name)}"

    def _right_side(self, schema: pa.Schema, added: Mapping[str, str]) -> str:
        """Return the right side's subquery, with its keys renamed to keep `where` unambiguous."""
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
        for position, (left_key, right_key) in enumerate(
            zip(self.reads(0), self.reads(1), strict=True)
        ):
            operands = _operands(
                engine, find_field(left, left_key), find_field(right, right_key), position
            )
            tests.append((" = " if position < len(self.keys[0]) else " >= ").join(operands))
        if self.where:
            fields = [field for schema in self.named(left, right) for field in schema]
            check_uses(self.where.uses, fields)
            known = lowercase_names(field.name for field in fields)
            for name in filter(
                is_function, lowercase_names(use.column for use in self.where.uses) - known
            ):
                raise BadQuery(f'column "{name}" not found')
            # With two inequalities and a further condition, a semi join of DuckDB 2.0.1 replaces
            # the nulls of its left side with arbitrary values. Hide such conditions from it.
            is_unsafe = self.how == "semi" and not tests and not is_range(self.where)
            text = f"({self.where.text})"
            tests.append(f"coalesce({text}::BOOLEAN, false)" if is_unsafe else text)
        return " AND ".join(tests) or "true"


@dataclass(frozen=True)
class JoinOfShare(Join):
    """An outer join in a task that has only a share of the side `divided`.

    It omits the other side's unmatched rows, which the partition's first task produces.
    """

    divided: int = 0

    @property
    def sql_type(self) -> str:
        return ("left", "right")[self.divided] if self.how == "full" else "inner"


def _right_key(position: int) -> str:
    return quoted(f"{KEY} {position}")


def _operands(engine: Engine, left: pa.Field, right: pa.Field, position: int) -> list[str]:
    """Return the SQL for two join keys, cast so that equality agrees with the shuffle's hash."""
    kinds = left.type, right.type
    if not _can_match(*kinds):
        raise BadQuery(
            f"{left.name} is {left.type} and {right.name} is {right.type}, so they never match in "
            "a join: convert one with with_columns"
        )
    sides = [f"{LEFT}.{quoted(left.name)}", f"{RIGHT}.{_right_key(position)}"]
    has_floats = any(pa.types.is_floating(inner) for kind in kinds for inner in types_within(kind))
    # DuckDB would cast integers to the narrower float type.
    if left.type != right.type and has_floats:
        common = "DOUBLE"
        if left.type.num_fields:
            both = pa.schema({KEY: common_column_type(left.name, kinds)})
            common = str(output_columns(engine, f"FROM {FIRST}", both)[0][1])
        sides = [
            f"{side}{'::VARCHAR' if pa.types.is_decimal(kind) else ''}::{common}"
            for side, kind in zip(sides, kinds, strict=True)
        ]
    return sides


def _can_match(left: pa.DataType, right: pa.DataType) -> bool:
    is_disguised = to_duckdb_type(left) != left or to_duckdb_type(right) != right
    if is_disguised and left != right and pa.null() not in (left, right):
        return False
    try:
        common_column_type(KEY, [left, right])
    except BadQuery:
        return type_family(left) == type_family(right)
    return True
