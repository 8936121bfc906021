"""Treats a job with named inputs as several jobs that each read one of the inputs.

Each input is therefore validated, split and read by the same rules as in an ordinary job.
`jobs/planning.py` combines the plans, and `worker/inputs/named_inputs.py` is the worker's side.
"""

from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from pathlib import Path
from typing import Any

from peerdisco.client.errors import BadJob
from peerdisco.client.submitting.stages import Stage
from peerdisco.client.warnings import did_you_mean, warn
from peerdisco.spec.job_options import OPTIONS

BY_NAME = ("map", "map_reader", "reduce_reader")
"""The options that accept a mapping from input names to values, like the first `input_chain`."""


def arguments_by_input(arguments: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Return the job's arguments for each named input, or {} if the job has no `inputs`.

    Raises BadJob or BadOption.
    """
    if arguments.get("inputs") is None:
        _check_unnamed(arguments)
        return {}
    inputs = OPTIONS["inputs"].check("inputs", arguments["inputs"])
    if arguments.get("input"):
        raise BadJob("a job cannot have both input and inputs: give every input a name in inputs")
    if _is_by_name(arguments.get("reduce_reader")) and arguments.get("map") is not None:
        raise BadJob(
            "the map function of this job reads the inputs, so pass their readers as map_reader"
        )
    if _is_by_name(arguments.get("map_reader")) and arguments.get("map") is None:
        raise BadJob("the job has no map: pass the readers of its inputs as reduce_reader")
    chosen = {option: _for_each(option, arguments.get(option), inputs) for option in BY_NAME}
    for option in BY_NAME:
        if not _is_by_name(arguments.get(option)):
            continue
        for name, function in chosen[option].items():
            if not callable(function) and (function is not None or option == "map"):
                raise BadJob(
                    f"{option} of the input {name!r} must be a function; got {function!r:.100}"
                )
    chosen["encoding"] = _for_each("encoding", arguments.get("encoding"), inputs)
    chosen |= {"input": inputs, "pipeline": _pipelines(arguments.get("pipeline"), inputs)}
    return {
        name: {**arguments, **{option: values[name] for option, values in chosen.items()}}
        for name in inputs
    }


def _check_unnamed(arguments: Mapping[str, Any]) -> None:
    for option in BY_NAME:
        if _is_by_name(arguments.get(option)):
            raise BadJob(
                f"{option} is a mapping, but the inputs have no names: pass inputs={{name: ...}} "
                "in place of input"
            )
    # A mapping has always stood for its keys, as any iterable does for its items.
    given = arguments.get("input")
    if isinstance(given, Mapping) and given and all(map(_looks_named, given.items())):
        warn(
            "input is a mapping, so its keys are read as the inputs. To name inputs, pass it as "
            "inputs"
        )


def _looks_named(item: tuple[object, object]) -> bool:
    name, value = item
    return isinstance(name, str) and name.isidentifier() and isinstance(value, str | Path | list)


def _is_by_name(value: object) -> bool:
    return isinstance(value, Mapping) and not callable(value)


def _for_each(option: str, value: Any, inputs: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the value of an option for each input. Raises BadJob."""
    if not _is_by_name(value):
        return dict.fromkeys(inputs, value)
    for name in value:
        if name not in inputs:
            hint = did_you_mean(str(name), inputs) or f": they are {', '.join(inputs)}"
            raise BadJob(f"{option} names {name!r}, which is not one of the inputs{hint}")
    for name in inputs:
        if name not in value:
            lines = "" if option == "map" else ", or None to read it without a reader"
            raise BadJob(f"{option} lacks the input {name!r}: add its function{lines}")
    return dict(value)


def _pipelines(pipeline: Any, inputs: Mapping[str, Any]) -> Mapping[str, Any]:
    """Copy the pipeline for each input, with that input's `input_chain` in the first stage."""
    entries = list(pipeline) if isinstance(pipeline, Iterable) else []
    first = entries[0] if entries and isinstance(entries[0], Sequence) else ()
    if len(first) < 2 or not isinstance(first[1], Stage):  # `describe_stages` says what is wrong
        return dict.fromkeys(inputs, entries or pipeline)
    grouping, stage, *rest = first
    pipelines = {}
    for name, chain in _for_each("input_chain", stage.input_chain, inputs).items():
        stage_copy = copy(stage)
        stage_copy.input_chain = chain or ()
        pipelines[name] = [(grouping, stage_copy, *rest), *entries[1:]]
    return pipelines
