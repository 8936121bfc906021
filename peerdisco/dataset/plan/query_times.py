"""The constants that stand for `now()` and `current_date` in the steps of a plan.

They have a spelling of their own, so they can be found after any rewrite of the plan. A job records
them, and a job that resumes it puts them in place of its own.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, is_dataclass, replace
from typing import Any

from peerdisco.dataset.plan.nodes import Node, rewrite_plan, walk
from peerdisco.dataset.plan.sql_steps import SqlStep
from peerdisco.dataset.sql.clock import OFFSET

_CONSTANT = re.compile(rf"(?<=')\d{{4}}-\d\d-\d\dT[\d:.]+{re.escape(OFFSET)}(?=')")


def find_times(root: Node) -> tuple[str, ...]:
    """Return the distinct constants of a plan, in the order of its steps."""
    found: list[str] = []

    def collect(text: str) -> str:
        found.extend(_CONSTANT.findall(text) if OFFSET in text else ())
        return text

    for node in walk(root):
        if isinstance(node.step, SqlStep):
            _map_strings(node.step, collect)
    return tuple(dict.fromkeys(found))


def restore_times(root: Node, earlier: Sequence[str]) -> Node:
    """Replace the constants of a plan with those that `find_times` returned for an earlier plan."""
    own = find_times(root) if earlier else ()
    replacements: dict[str, str] = {}
    for length in sorted(set(map(len, own))):  # Days and times differ in length.
        theirs = [constant for constant in earlier if len(constant) == length]
        ours = [constant for constant in own if len(constant) == length]
        # Two queries that shared a day in the earlier plan may now lie on different days.
        replacements |= zip(ours, [*theirs, *theirs[-1:] * len(ours)], strict=False)

    def restore(text: str) -> str:
        return _CONSTANT.sub(lambda match: replacements.get(match[0], match[0]), text)

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        step = _map_strings(node.step, restore) if isinstance(node.step, SqlStep) else node.step
        return node.over(*inputs) if step is node.step else replace(node, step=step, inputs=inputs)

    return rewrite_plan(root, rewrite) if replacements else root


def _map_strings(value: Any, change: Callable[[str], str]) -> Any:
    """Apply `change` to the strings within a step. Parts that do not change keep their identity."""
    if isinstance(value, str):
        changed = change(value)
        return value if changed == value else changed
    if is_dataclass(value) and not isinstance(value, type):
        old = {field.name: getattr(value, field.name) for field in fields(value)}
        new = _map_strings(old, change)
        return value if new is old else replace(value, **new)
    if isinstance(value, Mapping):
        values = list(value.values())
        new = _map_strings(values, change)
        return value if new is values else dict(zip(value, new, strict=True))
    if type(value) in (list, tuple):
        items = [_map_strings(item, change) for item in value]
        is_same = all(item is old for item, old in zip(items, value, strict=True))
        return value if is_same else type(value)(items)
    return value
