"""Defines `Stage`, one step of a pipeline, and converts pipelines to their form in a job pack."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from inspect import getattr_static, isgeneratorfunction
from typing import Any

from peerdisco.client.errors import BadJob
from peerdisco.client.warnings import warn
from peerdisco.program.hints import signature
from peerdisco.spec import amounts
from peerdisco.spec.job_options import OPTIONS
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.option_checks import Check, check_not_async, stream_chain

FUNCTIONS = {
    "init": ("interface", "params"),
    "process": ("interface", "state", "label", "records"),
    "done": ("interface", "state"),
    "input_hook": ("state", "labels"),
}
"""The parameters of each function of a stage."""
SWITCHES = ("combine", "sort", "repeats_input")
STREAMS = {"input_chain": "input_stream", "output_chain": "output_stream"}
"""Maps a stage's stream chain attributes to their names in a job pack."""
RESOURCES: dict[str, Check] = {
    "cpus": amounts.cpus,
    "memory": amounts.memory,
    "gpus": amounts.gpus,
    "labels": amounts.labels,
}
"""The validators of a stage's resources.

They keep a value of 0, which overrides the job's value.
"""
DESCRIPTION_CHARACTERS_MAX = 2000
"""A longer description is truncated, because it is included in every status of the job."""


@dataclass(eq=False, init=False)
class Stage:
    """One step of a pipeline job, defined by the functions that each of its tasks runs.

    The functions write records with `interface.output(label).add(key, value)`, or tables with
    `add(columns)`. A label is a partition number. To let the keys choose the labels, write to
    `interface.partitioned_output(partitions)` instead.

    The arguments `cpus`, `memory`, `gpus` and `labels` override the job's options for this stage.
    The `description` appears in the web UI and in `peerdisco job show`, and may have several lines.

    Attributes:
        name: The display name, which must be unique within the job.
        init: `init(interface, params)` returns a state object that is passed to the other
            functions.
        process: `process(interface, state, label, records)` is called for each input.
        done: `done(interface, state)` is called at the end of the task.
        input_hook: `input_hook(state, labels)` returns the input labels in the order in which to
            process them. Labels that the hook omits are not read.
        input_chain: Stream functions that convert an input into records, such as those in
            `peerdisco.functions`. A first stage also accepts a mapping from the names of the job's
            `inputs` to such chains.
        output_chain: Stream functions that write the records.
        combine: Whether to call `process` only once for each label, with the records of all inputs
            that have the label.
        sort: Whether `process` receives its records sorted by key.

    Example:
        >>> from peerdisco import Job, Stage
        >>> def measure(interface, state, label, lines):
        ...     for line in lines:
        ...         interface.output(0).add(line, len(line))
        >>> pipeline = [("split", Stage("measure", process=measure))]
        >>> list(Job().run(input=["raw://hello"], pipeline=pipeline).result())
        [('hello', 5)]
    """

    name: str = ""
    init: Callable[[Any, Any], Any] | None = None
    process: Callable[[Any, Any, int, Any], None] | None = None
    done: Callable[[Any, Any], None] | None = None
    input_hook: Callable[[Any, Sequence[int]], Iterable[int]] | None = None
    input_chain: Sequence[Callable[..., Any]] | Mapping[str, Any] = ()
    output_chain: Sequence[Callable[..., Any]] = ()
    combine: bool = False
    sort: bool = False
    # These are not public attributes: subclasses may use those names otherwise.
    _resources: Mapping[str, Any] | None = field(default=None, repr=False, kw_only=True)
    _description: str = field(default="", repr=False, kw_only=True)
    _spec: Mapping[str, Any] | None = field(default=None, repr=False, kw_only=True)

    def __init__(
        self,
        name: str = "",
        init: Callable[[Any, Any], Any] | None = None,
        process: Callable[[Any, Any, int, Any], None] | None = None,
        done: Callable[[Any, Any], None] | None = None,
        input_hook: Callable[[Any, Sequence[int]], Iterable[int]] | None = None,
        input_chain: Sequence[Callable[..., Any]] | Mapping[str, Any] = (),
        output_chain: Sequence[Callable[..., Any]] = (),
        combine: bool = False,
        sort: bool = False,
        *,
        cpus: int | None = None,
        memory: int | str | None = None,
        gpus: float | None = None,
        labels: str | Collection[str] | None = None,
        description: str | None = None,
        _resources: Mapping[str, Any] | None = None,  # for `dataclasses.replace`
        _description: str = "",
        _spec: Mapping[str, Any] | None = None,  # further fields of its `StageSpec`, for datasets
    ) -> None:
        self.name = name
        self.init = init
        self.process = process
        self.done = done
        self.input_hook = input_hook
        self.input_chain = input_chain
        self.output_chain = output_chain
        self.combine = combine
        self.sort = sort
        given = {"cpus": cpus, "memory": memory, "gpus": gpus, "labels": labels}
        asked = {key: value for key, value in given.items() if value is not None}
        if asked or _resources:
            self._resources = {**(_resources or {}), **asked}
        if text := _description if description is None else description:
            self._description = text
        if _spec:
            self._spec = _spec


type Pipeline = Sequence[tuple[str, Stage] | tuple[str, Stage, bool]]
"""A list of (grouping, stage) or (grouping, stage, concurrent).

The grouping turns the previous stage's outputs into tasks; concurrent tasks start early.
"""

type StageFunctions = dict[str, dict[str, Any]]
"""The functions and settings of each stage by name."""
type Described = dict[tuple[int, int], tuple[StageSpec, dict[str, Any]]]
"""The spec and the functions of stages, by their position and the ID of their `Stage` object."""


def describe_stages(
    pipeline: Pipeline, described: Described | None = None
) -> tuple[tuple[StageSpec, ...], dict[str, dict[str, Any]]]:
    """Return the stages' specs for the coordinator, and their functions by stage name.

    `described` saves work for a caller that describes several pipelines with common entries.
    Raises BadJob and BadOption.
    """
    described = {} if described is None else described
    if isinstance(pipeline, str) or not isinstance(pipeline, Iterable):
        raise BadJob(f"pipeline must be a list of (grouping, Stage) pairs; got {pipeline!r:.100}")
    stages: list[StageSpec] = []
    functions: StageFunctions = {}
    for number, entry in enumerate(pipeline, 1):
        is_entry = isinstance(entry, Sequence) and len(entry) in (2, 3)
        if not is_entry or not isinstance(entry[1], Stage):
            raise BadJob(
                f"entry {number} of the pipeline must be a pair (grouping, Stage); "
                f"got {entry!r:.100}"
            )
        key = number, id(entry[1])
        if key not in described:
            described[key] = _describe_stage(number, *entry)
        spec, stage_functions = described[key]
        if spec.name in functions:
            raise BadJob(f"two stages are named {spec.name!r}: give each stage a name of its own")
        stages.append(spec)
        functions[spec.name] = dict(stage_functions)
    if not stages:
        raise BadJob("the pipeline has no stage")
    return tuple(stages), functions


def _describe_stage(
    number: int, grouping: Any, stage: Stage, concurrent: Any = False
) -> tuple[StageSpec, dict[str, Any]]:
    name = stage.name or f"stage{number}"
    if not isinstance(name, str) or not name.isprintable():
        raise BadJob(f"invalid name of stage {number}: {name!r:.100}")
    spec = StageSpec(
        name,
        _grouping(name, grouping),
        bool(concurrent),
        description=_description(name, stage),
        **_resources(name, stage),
        **(stage._spec or {}),  # noqa: SLF001 - of this module's class
    )
    if spec.concurrent and number == 1:
        raise BadJob(
            f"stage {name!r} cannot be concurrent: it is the first stage, and no stage runs "
            "before it"
        )
    return spec, _functions(name, stage)


def _grouping(stage: str, name: Any) -> Grouping:
    try:
        return Grouping(name)
    except ValueError:
        known = ", ".join(Grouping)
        raise BadJob(f"unknown grouping {name!r} of stage {stage!r}: use one of {known}") from None


def _description(name: str, stage: Stage) -> str:
    given: object = stage._description  # noqa: SLF001 - of this module's class
    if not isinstance(given, str):
        raise BadJob(f"description of stage {name!r} must be a string; got {given!r:.100}")
    text = given.encode(errors="backslashreplace").decode()
    limit = DESCRIPTION_CHARACTERS_MAX
    return text if len(text) <= limit else f"{text[: limit - 3]}..."


def _resources(name: str, stage: Stage) -> dict[str, Any]:
    asked = stage._resources or {}  # noqa: SLF001 - of this module's class
    for key in ("cpus", "gpus"):
        if key not in asked and isinstance(getattr_static(stage, key, None), int | float):
            warn(
                f"the attribute {key} of stage {name!r} has no effect on resources: use "
                f"Stage({key}=...)"
            )
    return check_resources(asked, f" of stage {name!r}")


def check_resources(asked: Mapping[str, Any], whose: str = "") -> dict[str, Any]:
    """Validate resource options, and return them as fields of `Resources`. Raises BadOption."""
    return {
        OPTIONS[key].field or key: RESOURCES[key](key + whose, value)
        for key, value in asked.items()
    }


def _functions(name: str, stage: Stage) -> dict[str, Any]:
    given: dict[str, Any] = {key: getattr(stage, key, None) for key in (*FUNCTIONS, *SWITCHES)}
    for key, arguments in FUNCTIONS.items():
        if given[key] is not None and not callable(given[key]):
            raise BadJob(f"{key} of stage {name!r} must be a function; got {given[key]!r:.100}")
        if given[key] is not None and not accepts(given[key], arguments):
            raise BadJob(f"{key} of stage {name!r} must take ({', '.join(arguments)})")
        check_not_async(f"{key} of stage {name!r}", given[key])
        if key != "input_hook" and isgeneratorfunction(given[key]):
            raise BadJob(
                f"{key} of stage {name!r} yields records, which would be lost: write them with "
                "interface.output(label).add(key, value)"
            )
    if stage.process is None:
        raise BadJob(f"stage {name!r} has no process function")
    if isinstance(stage.input_chain, Mapping):
        raise BadJob(
            f"input_chain of stage {name!r} is a mapping, which is allowed only in the first stage "
            f"of a job with inputs={{name: ...}}"
        )
    for key, sent in STREAMS.items():
        given[sent] = stream_chain(f"{key} of stage {name!r}", getattr(stage, key))
    return {key: value for key, value in given.items() if value}


def accepts(function: Callable[..., Any], arguments: Sequence[str]) -> bool:
    """Return True if a function can be called with these arguments, or has no known signature."""
    try:
        signature(function, follow_wrapped=False).bind(*arguments)
    except TypeError:
        return False
    except ValueError:  # some C functions have no signature
        pass
    return True
