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
_PLAIN_CONDITION = re.compile(r"[A-Za-z_]\w* (=|IS NOT DISTINCT FROM) [A-Za-z_]\w*")
_NAMES = {"CTE": "buffer", "CTE_SCAN": "read a buffer", "ORDER_BY": "sort", "TOP_N": "first rows"}


def list_operators(profile: str, labels: Mapping[str, str]) -> list[OperatorReport]:
    """Return the operators of a JSON profile, with inputs before their consumers.

    `labels` has the text for each source, by the name of one of its files or of its `WITH` query.
    The list is empty if the profile is too large to show.
    """
    operators: list[OperatorReport] = []

    def add(operator: dict[str, Any], label: str) -> int:
        details = operator.get("extra_info", {})
        names = re.findall(r"[\w-]+", f"{details.get('Filename(s)')} {details.get('CTE Name')}")
        own_label = next((labels[name] for name in names if name in labels), "")
        children = operator.get("children", [])
        # The first child of a buffer computes its rows, and the second child is the main query.
        inputs = [add(child, own_label or label) for child in children[:1]]
        inputs += [add(child, "") for child in children[1:]]
        time_us = int(operator.get("timing", 0) * MICROSECONDS)
        if operator.get("type") in _PASSING and len(inputs) == 1:
            operators[-1] = operators[-1]._replace(time_us=operators[-1].time_us + time_us)
            return inputs[0]
        is_scan = operator.get("type") == "TABLE_SCAN"
        text = ((own_label or label) if is_scan else "") or _describe(operator)
        if operator.get("type") == "CTE":
            inputs.reverse()
        rows = operator.get("intermediate_rows", 0)
        operators.append(OperatorReport(text, tuple(inputs), rows, time_us))
        return len(operators) - 1

    try:
        for root in json.loads(profile or "{}").get("operator", [])[:1]:
            add(root, "")
    except RecursionError:
        return []
    return operators if len(operators) <= OPERATORS_MAX else []


def _describe(operator: dict[str, Any]) -> str:
    kind = operator.get("type", "")
    details = operator.get("extra_info", {})
    words = [details.get("Join Type", ""), _NAMES.get(kind, kind)]
    text = " ".join(filter(None, words)).lower().replace("_", " ")
    conditions = details.get("Conditions", [])
    conditions = [conditions] if isinstance(conditions, str) else conditions
    keys = ", ".join(filter(_PLAIN_CONDITION.fullmatch, conditions))
    return f"{text} on {keys}" if keys else text
