"""Records a job's `params` among its traits, so that a resumed job never mixes two values.

A change matters only if a reused stage reads the changed member, both before and after the change.
"""

from collections.abc import Callable, Iterator, Mapping
from types import FunctionType, SimpleNamespace
from typing import Any

from peerdisco.client.jobs.planning import JobPlan
from peerdisco.messages import JobSpec
from peerdisco.program.bytecode import members_read
from peerdisco.program.extras import STAGES
from peerdisco.spec.job_options import of_stage
from peerdisco.util import optional_params, takes_out

OF_PARAMS = -4
"""The stage number of the traits that give the hash of each member of `params`, by its name."""
OF_PARAMS_READ = -5
"""The stage number of the traits, named after a stage, that list the members that it reads."""
WHOLE = "*"
"""Stands for all of `params`."""
MEMBERS_MAX = 50
_POSITIONS = {"map": 1, "combiner": 4, "partition": 2, "map_init": 1, "reduce_init": 1, "init": 1}


def describe_params(
    spec: JobSpec, plan: JobPlan, hash_value: Callable[[object], str]
) -> Iterator[tuple[int, str, str]]:
    """Yield the traits for a job's `params`. A query has none."""
    if "sql_inputs" in plan.values:
        return
    params = plan.functions.get("params")
    members = _find_members(params)
    for name, value in ({WHOLE: params} if members is None else members).items():
        yield OF_PARAMS, name, hash_value(value)
    for stage in spec.stages:
        if names := _find_read_names(plan, stage.name):
            yield OF_PARAMS_READ, stage.name, " ".join(sorted(names))


def find_changed_params(old: JobSpec, new: JobSpec, stage: str) -> str:
    """Describe a change of `params` that would affect a stage, or return an empty string."""
    before, now = traits_of(old, OF_PARAMS), traits_of(new, OF_PARAMS)
    changed = {name for name in before | now if before.get(name) != now.get(name)}
    for spec in (old, new):
        read = set(traits_of(spec, OF_PARAMS_READ).get(stage, "").split())
        if not read:
            return ""
        if WHOLE not in read | changed:
            changed &= read
    named = "" if WHOLE in changed else f" ({', '.join(sorted(changed))})"
    return f"it had other params{named}" if changed else ""


def traits_of(spec: JobSpec, number: int) -> dict[str, str]:
    """Return a job's traits by name, for a stage's number or for a constant such as OF_PARAMS."""
    return {name: value for stage, name, value in spec.traits if stage == number}


def _find_members(params: Any) -> Mapping[str, Any] | None:
    """Return the members of a small namespace or dictionary, or None for any other value."""
    if params is None:
        return {}
    members = vars(params) if isinstance(params, SimpleNamespace) else params
    if type(members) is not dict or len(members) > MEMBERS_MAX:
        return None
    return members if all(type(name) is str and name.isidentifier() for name in members) else None


def _find_read_names(plan: JobPlan, stage: str) -> set[str]:
    """Return the members of `params` that a stage's functions may read."""
    names: set[str] = set()
    methods = {name for name in dir(type(plan.functions.get("params"))) if name[0] != "_"}
    for input_plan in plan.by_input.values() or [plan]:
        for function, position in _list_receivers(input_plan.functions, stage):
            offset = hasattr(function, "__func__")
            function = getattr(function, "__func__", function)
            if str(getattr(function, "__module__", "")).startswith("peerdisco.functions"):
                continue  # Ready-made functions and commands ignore their `params`.
            is_plain = isinstance(function, FunctionType)
            read = members_read(function, position + offset) if is_plain else None
            names |= {WHOLE} if read is None or read & methods else read
    return names


def _list_receivers(functions: Mapping[str, Any], stage: str) -> Iterator[tuple[Any, int]]:
    """Yield each function of a stage that receives `params`, with that argument's position."""
    if STAGES in functions:
        options = functions[STAGES].get(stage, {})
    else:
        options = {name: functions[name] for name in of_stage(stage) if name in functions}
    for name, value in options.items():
        if name in _POSITIONS:
            yield value, _POSITIONS[name]
        elif name == "reduce":
            yield value, 2 if _may_call(takes_out, value) else 1
        elif name.endswith(("reader", "_stream")):
            for stream in [value] if callable(value) else value:
                if _may_call(lambda one: optional_params(one, True), stream):
                    yield stream, 3


def _may_call(test: Callable[[Any], object], function: object) -> bool:
    try:
        return bool(test(function))
    except TypeError:  # The function has no signature.
        return True
