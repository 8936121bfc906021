"""Converts DuckDB's profile of a statement to the operators that the job's page shows.

The texts contain no constants of the query, because the values of parameters may be secret.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from peerdisco.spec.reports.statements import OPERATORS_MAX, OperatorReport
from peerdisco.spec.reports.timing import MICROSECONDS

_PASSING = ("PROJECTION", "RESULT_COLLECTOR")
"""These operators only compute columns, so their time counts for the operator that they read."""
_NAMES = {"ORDER_BY": "sort", "TOP_N": "first rows"}
_COLUMN = re.compile(r"[A-Za-z_]\w*")

Operator = dict[str, Any]


def list_operators(profile: str, labels: Mapping[str, str]) -> list[OperatorReport]:
    """Return the operators of a JSON profile, with inputs before their consumers.

    `labels` has the text for each source, by the name of one of its files or of its `WITH` query.
    The list is empty if the profile is too large to show.
    """
    tree = _Tree(labels)
    try:
        for root in json.loads(profile or "{}").get("operator", [])[:1]:
            tree.add(root)
    except RecursionError:
        return []
    return tree.operators if len(tree.operators) <= OPERATORS_MAX else []


class _Tree:
    def __init__(self, labels: Mapping[str, str]) -> None:
        self.operators: list[OperatorReport] = []
        self._labels = labels
        self._shared: dict[str, int] = {}
        """The operator that computes each materialized `WITH` query, by DuckDB's index."""

    def add(self, operator: Operator, label: str = "") -> int:
        """Add an operator after its inputs, and return the index of the operator with its rows."""
        kind = operator.get("type", "")
        details = operator.get("extra_info", {})
        children = operator.get("children", [])
        names = re.findall(r"[\w-]+", f"{details.get('Filename(s)')} {details.get('CTE Name')}")
        label = next((self._labels[name] for name in names if name in self._labels), label)
        if kind == "CTE":
            self._shared[details.get("Table Index")] = self.add(children[0], label)
            return self.add(children[-1])
        inputs = [self.add(child, label) for child in children]
        if kind == "CTE_SCAN" and details.get("CTE Index") in self._shared:
            return self._shared[details["CTE Index"]]
        time_us = int(operator.get("timing", 0) * MICROSECONDS)
        if kind in _PASSING and len(inputs) == 1:
            read = self.operators[inputs[0]]
            self.operators[inputs[0]] = read._replace(time_us=read.time_us + time_us)
            return inputs[0]
        text = label if label and kind == "TABLE_SCAN" else _describe(kind, details)
        rows = operator.get("intermediate_rows", 0)
        self.operators.append(OperatorReport(text, tuple(inputs), rows, time_us))
        return len(self.operators) - 1


def _describe(kind: str, details: Mapping[str, Any]) -> str:
    words = [details.get("Join Type", ""), _NAMES.get(kind, kind)]
    text = " ".join(filter(None, words)).lower().replace("_", " ")
    conditions = details.get("Conditions", [])
    conditions = [conditions] if isinstance(conditions, str) else conditions
    # A string constant could itself contain an equals sign between two words.
    equalities = (condition for condition in conditions if "'" not in condition)
    operands = (operand for condition in equalities for operand in condition.split(" = "))
    keys = ", ".join(dict.fromkeys(filter(_COLUMN.fullmatch, operands)))
    return f"{text} on {keys}" if keys else text
