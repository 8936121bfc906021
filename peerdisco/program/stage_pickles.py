"""Pickles a query's functions once more for each stage, without the functions of other stages.

Unpickling a function imports its libraries, which takes many seconds for those of a model. With
its own pickle, a stage that only reads or decodes rows starts without them. Any stage can also run
from the job's whole pickle, so a pickle that saves no import, or is large, is left out.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from peerdisco.program.extras import STAGES, pickle_with_extras
from peerdisco.program.libraries import ALWAYS_THERE, imports_of
from peerdisco.program.pickling import Contents
from peerdisco_common.codec import Message

PICKLE_BYTES_MAX = 8 << 20
PRELOADED = ALWAYS_THERE | {"duckdb", "numpy", "pandas", "pyarrow"}
"""The packages that every process of a query imports anyway."""


class StagePickle(Message, frozen=True, array_like=True):
    """The pickled functions that the stages with these numbers load."""

    stages: tuple[int, ...]
    functions: bytes


def pickle_stages(
    functions: Mapping[str, Any], stage_names: list[str], whole: Contents
) -> Iterator[StagePickle]:
    """Yield a pickle for each group of stages that needs fewer libraries than the `whole` job.

    A stage's `process` may list the operators that call the user's functions in
    `peerdisco_callers`. Call this function inside an `own_modules_by_value` block.
    """
    callers: dict[int, Any] = {}
    groups: dict[frozenset[int], list[int]] = {}
    for number, name in enumerate(stage_names):
        process = functions.get(STAGES, {}).get(name, {}).get("process")
        is_query = hasattr(type(process), "peerdisco_callers")
        own = {id(node): node for node in process.peerdisco_callers} if is_query else {}
        groups.setdefault(frozenset(own), []).append(number)
        callers |= own
    if len(groups) == 1 or not (packages := _list_packages(whole)):
        return
    for kept, numbers in groups.items():
        substitutes = {key: _without_function(callers[key]) for key in callers.keys() - kept}
        if substitutes:
            contents = replace(
                whole, definitions={}, imports={}, substitutes=substitutes, omits_buffers=False
            )
            pickled = pickle_with_extras(functions, contents, warn=lambda _: None)
            if len(pickled) <= PICKLE_BYTES_MAX and _list_packages(contents) != packages:
                yield StagePickle(tuple(numbers), pickled)


def _list_packages(contents: Contents) -> set[str]:
    return {module.partition(".")[0] for module in imports_of(contents)} - PRELOADED


def _without_function(operator: Any) -> Any:
    """Return a copy of an operator that has only its function's name, which errors may mention."""
    function = getattr(operator.step.function, "func", operator.step.function)
    name = getattr(function, "__name__", type(function).__name__)
    return replace(operator, step=replace(operator.step, function=SimpleNamespace(__name__=name)))
