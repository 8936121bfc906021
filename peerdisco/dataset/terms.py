"""Resolves the SQL terms that methods receive against the names of the dataset's columns.

A term that is exactly a column's name means that column, even if it looks like `2020` or `18-24`.
"""

import re
from collections import ChainMap
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from string.templatelib import Template
from typing import Any

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.reshaping import Rename
from peerdisco.dataset.plan.sql_steps import Aggregate, Project
from peerdisco.dataset.sql.bare_names import check_names_are_quoted
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import (
    Expression,
    Sql,
    SqlSource,
    order_terms,
    parse_tree,
    sql,
)
from peerdisco.errors import BadQuery

_SORT_TERM = re.compile(
    r"\s*(?P<name>.*?)(?P<direction>(\s+(asc|desc))?(\s+nulls\s+(first|last))?)\s*",
    re.IGNORECASE | re.DOTALL,
)
_UNUSUAL_NAME = re.compile(r"[\w.]*[-+*/][-+*/\w.]*|[\d.]+")
"""Only these terms are worth reading a sample, if the columns are not known yet."""


class Terms:
    """Resolves the terms of one method call. Its methods raise BadQuery for an ambiguous term."""

    def __init__(self, *inputs: Node) -> None:
        self._inputs = inputs
        self._added: dict[str, str] = {}

    def resolve(self, term: Any) -> Any:
        """Return a term, in double quotes if it is the name of a column."""
        text = _text_of(term)
        if self._needs_quotes(text):
            return quoted(self._names[text.lower()])
        return self.check(term)

    def resolve_results(self, results: Mapping[str, Any]) -> dict[str, Any]:
        """Resolve the definitions of new columns, each of which may use the earlier ones."""
        resolved = {}
        for name, term in results.items():
            resolved[name] = self.resolve(term)
            self._added[name.lower()] = name
        return resolved

    def check(self, term: Any) -> Any:
        """Return a term, or a template's `Sql`, unless it contains a column's unquoted name."""
        term = sql(term) if isinstance(term, Template) else term
        text = _text_of(term)
        self._check_text(text, text)
        return term

    def parse_order(self, clause: SqlSource) -> list[Expression]:
        """Parse a sort order, whose terms may be unquoted names with a direction."""
        clause = sql(clause) if isinstance(clause, Template) else clause
        text = _text_of(clause)
        quoted_text = self._quote_sort_term(text)
        if quoted_text == text and not re.search(r"""['"(\[{]""", text):
            quoted_text = ",".join(map(self._quote_sort_term, text.split(",")))
        self._check_text(quoted_text, f"first(NULL ORDER BY {quoted_text})")
        if quoted_text == text:
            return order_terms(clause)
        return order_terms(
            replace(clause, text=quoted_text) if isinstance(clause, Sql) else quoted_text
        )

    def _quote_sort_term(self, text: str) -> str:
        term = _SORT_TERM.fullmatch(text)
        assert term is not None
        for name, direction in ((text, ""), (term["name"], term["direction"])):
            if self._needs_quotes(name):
                return quoted(self._names[name.lower()]) + direction
        return text

    def _needs_quotes(self, text: str) -> bool:
        """Return True for the name of a column that SQL would not read as that column."""
        is_known = any(text.lower() in node.names for node in self._inputs)
        if not (is_known or _UNUSUAL_NAME.fullmatch(text)) or text.lower() not in self._names:
            return False
        with suppress(BadQuery):
            return parse_tree(text).get("column_names") != [text]
        return True

    def _check_text(self, text: str, expression: str) -> None:
        tree = None
        if re.search(r"\d", text):
            with suppress(BadQuery):  # The caller reports invalid SQL.
                tree = parse_tree(expression)
        check_names_are_quoted(text, tree, lambda: self._names)

    @property
    def _names(self) -> Mapping[str, str]:
        return ChainMap(self._added, self._input_names)

    @cached_property
    def _input_names(self) -> dict[str, str]:
        """The names of the columns. If they are unknown, these are the names of earlier steps."""
        names: list[str] = []
        nodes = list(self._inputs)
        for node in nodes:  # The list grows during the loop.
            step = node.step
            if node.schema is not None:
                names += node.schema.names
            elif node.source and node.source.schema is not None:
                names += node.source.schema.names
            elif node.source and node.source.sample_rows:
                rows = node.source.sample_rows()
                names += (key for row in rows if isinstance(row, dict) for key in row)
            else:
                names += step.results if isinstance(step, Project | Aggregate) else ()
                names += step.names if isinstance(step, Rename) else ()
                nodes += [child for child in node.inputs if child not in nodes]
        return {name.lower(): name for name in names}


def _text_of(term: object) -> str:
    if isinstance(term, Sql):
        return term.text
    return term if isinstance(term, str) else ""
