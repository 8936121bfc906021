"""Hints for SQL errors about missing columns and wrong column types."""

import re
from collections.abc import Iterable, Iterator, Sequence

import pyarrow as pa

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.sql_steps import Aggregate, Project, Step
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.tables.schemas import HIDDEN, lowercase_names

COLUMNS_MAX = 10
"""The number of columns whose types an error lists."""

ALIAS = re.compile(r"(?P<value>.+)\sas\s+(?P<name>\w+)", re.IGNORECASE)
_WORDS = re.compile(r"[\w./-]+")
_MISSING = re.compile(r"there is no column '([^']*)'\.")


def about_missing_column(name: str, known: Sequence[str], step: Step) -> Iterator[str]:
    """Yield the sentences of the error message for a missing column, including any hint."""
    yield f"there is no column {name!r}{did_you_mean(name, known) or '.'}"
    if name.lower() == "filename":
        yield "For the name of each row's file, use read(..., filename=True)."
    elif quoted(name) in str(step):
        yield "A string needs 'single quotes'."
    elif alias := ALIAS.fullmatch(name):
        yield f'''Name a result with a keyword, as in {alias["name"]}="{alias["value"]}".'''
    elif not name.replace(" ", "").isidentifier():
        method = "group_by" if isinstance(step, Aggregate) else "with_columns"
        yield f"An expression needs a name, as in {method}(total='a + b')."
    elif isinstance(step, Project | Aggregate):
        for result, value in step.results.items():
            if result != name and name in value.columns and _WORDS.fullmatch(value.shown):
                example = f"{result.removeprefix(HIDDEN)}=\"'{value.shown}'\""
                yield f"The argument is SQL, so a string needs single quotes, as in {example}."
                break


def suggest_json_column(error: Exception, query: Node) -> None:
    """Add a similar key from the query's JSON files to an error about a missing column.

    Tasks parse only the keys that the query names, so they cannot suggest another key.
    """
    message = str(error)
    if missing := _MISSING.search(message):
        samples = {node.source.sample_rows for node in walk(query) if node.source}
        rows = (row for sample in samples if sample for row in sample() if isinstance(row, dict))
        keys = {key for row in rows for key in row}
        if missing[1] not in keys and (hint := did_you_mean(missing[1], keys)):
            error.args = (message.replace(missing[0], missing[0][:-1] + hint, 1),)


def about_dates_in_strings(message: str, step: Step, inputs: Sequence[pa.Schema]) -> Iterator[str]:
    """Yield a hint if DuckDB's message says that a string column was used as a date."""
    if "VARCHAR" not in message or not re.search(r"\b(DATE|TIMESTAMP)", message):
        return
    strings = [
        field.name
        for side, schema in enumerate(inputs)
        for field in schema
        if field.type == pa.string() and field.name.lower() in lowercase_names(step.reads(side))
    ]
    if strings:
        name = strings[0] if len(strings) == 1 else "COLUMN"
        cast = f"{name if name.isidentifier() else quoted(name)}::date"
        yield (
            f"\nIf a string column contains dates, cast it as in {cast}. For CSV and Parquet, you "
            f"can also pass schema={{{name!r}: 'date'}} to read."
        )


def about_column_types(message: str, schemas: Iterable[pa.Schema], names: Iterable[str]) -> str:
    """Add the types of the named columns to DuckDB's message, if that is about types.

    The list of all signatures of a function is left out.
    """
    message, signatures = re.subn(r"\s*Candidate functions:(\n\t.*)*\n*", "\n", message)
    used = lowercase_names(names)
    fields = (field for schema in schemas for field in schema if field.name.lower() in used)
    kinds = dict.fromkeys(f"{field.name!r} is {field.type}" for field in fields)
    is_about_types = signatures or re.search(r"\b(VARCHAR|BIGINT|DOUBLE)\b", message)
    if not (kinds and is_about_types):
        return message
    return f"{message.rstrip()}\nThe column {', and '.join(list(kinds)[:COLUMNS_MAX])}."
