"""The checks that all Arrow drivers share. Each tested driver has a subclass of `Checks`.

A subclass lists the types that its driver is known to deliver exactly, and doubts all others. A
column with a doubtful type is refused, unless `schema=` names it and so accepts what is delivered.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, types_within
from peerdisco.dataset.databases.statement import Statement
from peerdisco.dataset.sql.engine import quoted
from peerdisco.errors import BadQuery


class Doubt(NamedTuple):
    """A reason to refuse a column because of its type.

    Attributes:
        problem: What the driver does or may do to the column, and which cast avoids that.
        accepts: Returns True for the types in `schema=` that overrule the doubt.
    """

    problem: str
    accepts: Callable[[pa.DataType], bool] = lambda _: False


class Checks:
    """The checks of one statement's result. This base class suits a driver that is not tested."""

    def execute(self, cursor: Any, statement: Statement) -> None:
        """Run the statement, and find out what the driver knows about the result's types."""
        statement.execute(cursor)

    def translating_errors(self) -> AbstractContextManager[None]:
        """Return a context that raises BadQuery if a check that `execute` has added fails."""
        return nullcontext()

    def find_doubts(self, field: pa.Field) -> Iterator[Doubt]:
        """Yield the reasons why a column's values may differ from those in the database."""
        for kind in types_within(field.type):
            if isinstance(kind, pa.OpaqueType) and not pa.types.is_string(kind.storage_type):
                yield doubt_untested(field.name, kind.type_name, kind)

    def check_source(self, _cursor: Any, _statement: Statement, _schema: pa.Schema) -> None:
        """Raise BadQuery if the database has values that the driver changes without a trace."""

    def check_values(self, field: pa.Field, column: pa.Array, _rows_before: int) -> None:
        """Raise BadQuery if a batch's values show that the driver has changed them."""
        if any(map(pa.types.is_decimal, types_within(column.type))):
            check_validity(field.name, column)

    def explain_error(self, _message: str, _schema: pa.Schema) -> str:
        """Explain a failure to fetch a batch if it is a mismatch of types, or else return ""."""
        return ""


def check_types(checks: Checks, schema: pa.Schema, statement: Statement) -> None:
    """Raise BadQuery for the first column that has a doubtful type."""
    for field in schema:
        declared = statement.declared.get(field.name)
        for doubt in checks.find_doubts(field):
            if declared is None or not doubt.accepts(declared):
                raise BadQuery(doubt.problem)


def check_validity(name: str, column: pa.Array, advice: str = "") -> None:
    """Raise BadQuery for a value that its Arrow type forbids, such as the time 24:00."""
    try:
        column.validate(full=True)
    except pa.ArrowInvalid as error:
        problem = f"a value that is invalid in Arrow ({error})"
        if "precision" in str(error):  # such as DuckDB's largest `hugeint`s
            problem = f"a number with too many digits for {column.type}"
        advice = advice or suggest_cast(name)
        raise BadQuery(f"the column {name!r} has {problem}. {advice}") from None


def doubt_untested(name: str, type_name: str, delivered: pa.DataType) -> Doubt:
    """Return the doubt about a type that is not known to arrive exactly.

    `schema=` can accept internal bytes or numbers as such, but must not reinterpret them as text or
    decimals, which would look right and be wrong.
    """
    storage = getattr(delivered, "storage_type", delivered)
    is_like = next((test for test in (_is_bytes, pa.types.is_integer) if test(storage)), None)
    return Doubt(
        f"the driver may change the {type_name} values in the column {name!r}. "
        f"{suggest_cast(name)}, or accept the driver's {storage} values by naming the column's "
        "type in schema=",
        lambda declared: is_like is None or any(map(is_like, types_within(declared))),
    )


def suggest_cast(name: str, target: str = "varchar") -> str:
    """Return the advice to cast a column, in a form that PostgreSQL and DuckDB accept."""
    return f"Cast the column in the statement, as in {quoted(name)}::{target}"


def fields_within(field: pa.Field) -> Iterator[pa.Field]:
    """Yield a field and all fields that are nested within it, which have their own metadata."""
    yield field
    for number in range(field.type.num_fields):
        yield from fields_within(field.type.field(number))


def leaf_arrays(array: pa.Array) -> Sequence[pa.Array]:
    """Return the arrays of plain values within an array of lists, structs or maps."""
    if not inner_types(array.type):
        return [array]
    return [leaf for inner in inner_arrays(array) for leaf in leaf_arrays(inner)]


def _is_bytes(kind: pa.DataType) -> bool:
    is_plain = kind in (pa.binary(), pa.large_binary(), pa.binary_view())
    return is_plain or pa.types.is_fixed_size_binary(kind)
