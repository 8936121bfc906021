"""Explains to the user why a query's task has run out of memory."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from peerdisco.dataflow.columns.columns import uncopied
from peerdisco.dataflow.heavy_keys import HeavyKeys
from peerdisco.dataset.execution.spool import Spools
from peerdisco.dataset.plan.exchanges import Exchange, Ranges
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.dataset.plan.sql_steps import EVERY, SqlStep, describe_keys
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.spec.resources import MORE_MEMORY

STEPS_CHARACTERS_MAX = 160
FREQUENT_FRACTION = 0.2
"""A key is named only if it has this fraction of the rows that a task has received."""


def explain_lack_of_memory(running: Sequence[Operator], spools: Spools, remedy: str = "") -> str:
    """Return one line with the task's steps, any frequent key, and what the user can do."""
    steps = [node.step for node in running if isinstance(node.step, SqlStep | Function)]
    holding = [
        step for step in steps if isinstance(step, Function) or step.shuffle_keys(0) is not None
    ]
    text = " ".join("; ".join(filter(None, map(str, holding or steps))).split()) or "read"
    if len(text) > STEPS_CHARACTERS_MAX:
        text = f"{text[:STEPS_CHARACTERS_MAX]}..."
    key = ""
    with suppress(MemoryError):
        key = next(_describe_frequent_keys(running, spools), "")
    if key:
        remedy = "filter that key out"
    elif not remedy:
        remedy = "let the step hold fewer rows" if holding else "select fewer columns"
    return f"The task was running: {text}. {key}{MORE_MEMORY}, or {remedy}."


def _describe_frequent_keys(running: Sequence[Operator], spools: Spools) -> Iterator[str]:
    for node in sorted(running, key=lambda node: -spools.sizes.get(node, 0)):
        step = node.step
        if not isinstance(step, Exchange) or isinstance(step, Ranges):
            continue
        if not step.keys or step.keys == EVERY:
            continue
        sample = HeavyKeys()
        total = 0
        for table in spools.read(node):
            names = {name.lower(): name for name in table.column_names}
            if lowercase_names(step.keys) <= names.keys():
                sample.add([uncopied(table, [names[key.lower()] for key in step.keys], "")], 0)
            total += len(table)
        for key, rows in sample.heaviest()[:1]:
            if rows >= FREQUENT_FRACTION * total:
                yield f"About {rows:,} rows of this task have {describe_keys(step.keys)} = {key}. "
