"""Rewrites a long chain such as `x = 1 OR x = 2 OR ...` as `x IN (1, 2, ...)`, which is faster."""

from collections.abc import Hashable
from itertools import groupby
from typing import Any

from peerdisco.dataset.sql.long_lists import ITEMS_MIN

type _Tree = dict[str, Any]


def merge_equalities(node: _Tree) -> _Tree | None:
    """Return an `OR` with a list in place of each long chain, or None if there is no such chain."""
    if node["type"] != "CONJUNCTION_OR" or len(node["children"]) < ITEMS_MIN:
        return None
    terms = []
    for subject, group in groupby(node["children"], _find_subject):
        chain = list(group)
        if subject and len(chain) >= ITEMS_MIN:
            operands = [chain[0]["left"], *(equality["right"] for equality in chain)]
            chain = [{"class": "OPERATOR", "type": "COMPARE_IN", "alias": "", "children": operands}]
        terms += chain
    if len(terms) == len(node["children"]):
        return None
    return node | {"children": terms} if terms[1:] else terms[0]


def _find_subject(term: _Tree) -> Hashable:
    """Return the column and the kind of constant that an equality compares, or None.

    A list converts its items to one type, which could change constants of other or mixed kinds.
    """
    if term["type"] != "COMPARE_EQUAL" or "column_names" not in term["left"]:
        return None
    kind = term["right"].get("literal", {}).get("kind")
    return (*term["left"]["column_names"], kind) if kind in ("INTEGER", "STRING") else None
