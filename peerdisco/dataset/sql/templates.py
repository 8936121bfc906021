"""Converts a template string into SQL text with `$name` parameters."""

import re
from collections.abc import Callable, Collection, Iterator
from string.templatelib import Interpolation, Template
from typing import Any

import duckdb

from peerdisco.errors import BadQuery


def split_template(
    template: Template, taken: Collection[str] = (), is_table: Callable[[Any], bool] | None = None
) -> tuple[str, dict[str, Any]]:
    """Return the SQL of a template, with a generated name for each value, and the values by name.

    A name differs from those in `taken` and in the text. It stands for a parameter, unless
    `is_table` returns True for the value. Errors never show a value, which may be secret.
    """
    template = Template(*_flatten(template))
    reserved = " ".join([*template.strings, *taken]).lower()
    text = template.strings[0]
    values: dict[str, Any] = {}
    fields: dict[int, str] = {}
    names: dict[tuple[str, int], str] = {}
    for field, following in zip(template.interpolations, template.strings[1:], strict=True):
        if field.conversion or field.format_spec:
            raise BadQuery(
                f"{{{field.expression}}} becomes a SQL parameter, so it takes no conversion or "
                "format. Format the value in Python first, or write a cast after the braces"
            )
        name = f"{'_'.join(re.findall('[a-z]+', field.expression.lower()))[:30]}_{len(values) + 1}"
        while name in reserved:
            name += "_"
        # GROUP BY finds its expression among the columns only if both have the same parameter.
        name = names.setdefault((field.expression, id(field.value)), name)
        values[name] = field.value
        fields[len(text.encode())] = field.expression
        text += ("" if is_table and is_table(field.value) else "$") + name + following
    # Inside quotes or after a letter, SQL would read the generated name as ordinary text.
    tokens = dict(duckdb.tokenize(text))
    for offset, expression in fields.items():
        start = max(position for position in tokens if position <= offset)
        if start != offset and tokens[start] != duckdb.token_type.comment:
            raise BadQuery(
                f"{{{expression}}} becomes a SQL parameter, so it cannot be in quotes or be part "
                "of a name. Remove the quotes, and join strings with ||, as in '%' || {word} || '%'"
            )
    return text, values


def _flatten(template: Template) -> Iterator[str | Interpolation[Any]]:
    """Yield a template's parts, and in place of a nested template, that template's parts."""
    for part in template:
        if isinstance(part, Interpolation) and isinstance(part.value, Template):
            yield from _flatten(part.value)
        else:
            yield part
