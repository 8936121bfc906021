"""Writes re-readable records or tables (`Content`) to one text or Parquet file."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any, NamedTuple

from peerdisco.dataflow.columns import ColumnOrder
from peerdisco.dataflow.writing.cells import chunks_of, with_columns

if TYPE_CHECKING:
    from peerdisco.dataflow.writing.exact_csv import Mapper
    from peerdisco.dataflow.writing.parquet import ParquetWriter
    from peerdisco.dataflow.writing.texts import TextWriter


class Content(NamedTuple):
    """The records or tables that are to be written to one file.

    Attributes:
        tables: Reads the content as tables; it yields none if the content consists of pairs.
        is_exact: Whether the tables are those of a dataset, which all have the same schema.
    """

    columns: Sequence[str]
    records: Iterable[Any]
    tables: Callable[[], Iterator[Any]]
    is_exact: bool = False


def write_text(content: Content, writer: TextWriter, map_in_order: Mapper = map) -> None:
    """Write content as text. Tables whose types may differ are read twice, to unify them."""
    tables = content.tables()
    if (first := next(tables, None)) is None:
        for records in chain([[]], chunks_of(content.records)):
            writer.add_records(records, content.columns)
    else:
        from peerdisco.dataflow.writing.parquet import common_shape
        from peerdisco.dataflow.writing.widening import concatenate_and_widen

        tables = chain([first], tables)
        if not content.is_exact:
            shape = common_shape(tables)
            tables = (concatenate_and_widen([shape, table]) for table in content.tables())
        writer.add_tables((with_columns(table, content.columns) for table in tables), map_in_order)
    writer.finish()


def write_parquet(content: Content, writer: ParquetWriter) -> None:
    """Write content as Parquet, in a new file whenever the types widen. Raises BadRecord."""
    order = ColumnOrder()
    has_tables = False
    for table in content.tables():
        has_tables = True
        writer.add_table(with_columns(order.table(table, (), ""), content.columns))
    if not has_tables:
        for records in chain([[]], chunks_of(content.records)):
            writer.add_records(records, content.columns)
    writer.finish()
