"""Translates the arguments of a Disco job to those of `peerdisco.Job.run`."""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import copy
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any
from urllib.parse import quote

from peerdisco.client.errors import BadJob
from peerdisco.client.submitting.stages import Stage
from peerdisco.disco.error import RETRIED
from peerdisco.disco.nodes import PATH, ProcessSetup, named_modules
from peerdisco.disco.opening import refusal
from peerdisco.disco.util import flatten, iterify, listify
from peerdisco.disco.worker.classic.external import Program
from peerdisco.disco.worker.files import describing, nothing, opens_inputs
from peerdisco.spec.job_options import BYTES, BadOption, of_stage
from peerdisco.spec.option_checks import stream_chain
from peerdisco_common.urls import RAW, is_foreign

ELSEWHERE = frozenset({"ext_params", "save_info", "scheduler"})
"""Disco's arguments that `adapted` translates."""
WITHOUT_EFFECT = frozenset(
    {
        "map_shuffle",
        "merge_partitions",
        "reduce_shuffle",
        "shuffle",
        "sort_buffer_size",
        "version",
    }
)
"""Disco's arguments that are ignored, since they never changed the results."""
RETRIES = 100


def adapted(
    given: Mapping[str, Any], extra: Callable[[str], Any], environment: Mapping[str, str] = {}
) -> dict[str, Any]:
    """Translate a Disco job's arguments into those of an equivalent native job.

    `extra` looks up the arguments that native jobs do not have, and `environment` contains the
    tasks' environment variables. Raises BadJob.
    """
    if extra("save_info") not in (None, "ddfs"):
        raise BadJob(
            "save_info is not supported: results are saved under a tag. To copy them elsewhere, "
            "use `peerdisco ddfs xcat` or result_iterator"
        )
    inputs = given["input"] if isinstance(given["input"], list) else listify(given["input"])
    for reason in filter(None, map(refusal, flatten(inputs))):
        raise BadJob(reason)
    arguments = {**given, "input": inputs}
    if any(map(_is_literal_url, inputs)):
        arguments["input"] = [RAW + quote(url) if _is_literal_url(url) else url for url in inputs]
    files = dict(arguments["required_files"])
    for role in ("map", "reduce"):
        if isinstance(arguments[role], Mapping):
            files |= {f"ext.{role}/{name}": data for name, data in arguments[role].items()}
            arguments[role] = getattr(Program(role, extra("ext_params")), role)
    required = list(map(_module, arguments["required_modules"] or ()))
    named = (*required, *named_modules(_functions(arguments)))
    if arguments.get("cache"):
        environment = _without_own_folders(environment, files)
    partitions = arguments["partitions"]
    cores = arguments["max_cores"] or (extra("scheduler") or {}).get("max_cores")
    return {
        **arguments,
        **_adapt_input_streams(arguments),
        "encoding": arguments["encoding"] or BYTES,
        "partitions": int(partitions) if partitions else None,
        "required_files": files,
        "required_modules": named,
        "retry_on": (*RETRIED, *iterify(arguments["retry_on"])),
        "retries": RETRIES if arguments["retries"] is None else arguments["retries"],
        "max_cores": int(cores) if isinstance(cores, str) and cores.isdecimal() else cores,
        "surroundings": ProcessSetup(named, environment),
    }


def up_to_stage(arguments: Mapping[str, Any], number: int) -> dict[str, Any]:
    """Return the arguments of a copy of a job that ends after the stage at index `number`."""
    wanted = {**arguments, "save": False, "save_results": False}
    if wanted["pipeline"] is not None:
        return {**wanted, "pipeline": wanted["pipeline"][: number + 1]}
    return wanted | dict.fromkeys(of_stage("reduce"))


def _without_own_folders(environment: Mapping[str, str], files: Iterable[str]) -> dict[str, str]:
    """Remove the folders from a job's PYTHONPATH that will be empty in its tasks.

    These are local paths, so keeping them would cause cache misses after the program is moved.
    """
    here = {path.strip("/") for path in sys.path}
    unused = {path for path in here if not any(name.startswith(path) for name in files)}
    paths = [path for path in environment.get(PATH, "").split(":") if path not in unused]
    return {**environment, PATH: ":".join(paths)}


def _adapt_input_streams(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the changed arguments that make a job's input streams behave as in Disco."""
    changed: dict[str, Any] = {}
    if arguments["encoding"] not in (None, BYTES):  # an explicit encoding asks for native reading
        return changed
    chains = []
    for role in ("map", "reduce"):
        if arguments[role] is not None:
            name = f"{role}_input_stream"
            chains.append(_chain(name, arguments[name]))
            changed[name] = describing(chains[-1], arguments[f"{role}_reader"])
    for grouping, given, *more in arguments["pipeline"] or ():
        stage = copy(given)
        if isinstance(stage, Stage):  # anything else is refused later
            name = f"input_chain of stage {stage.name!r}"
            chains.append(_chain(name, stage.input_chain))
            stage.input_chain = describing(chains[-1])
        changed.setdefault("pipeline", []).append((grouping, stage, *more))
    if chains and opens_inputs(chains[0]):
        urls = (url for url in flatten(arguments["input"]) if isinstance(url, str))
        unopened = {url.partition(":")[0]: nothing for url in urls if is_foreign(url)}
        changed["schemes"] = {**unopened, **(arguments["schemes"] or {})}
    return changed


def _chain(name: str, streams: Any) -> tuple[Callable[..., Any], ...]:
    try:
        return stream_chain(name, streams or ())
    except BadOption as error:
        raise BadJob(str(error)) from None


def _is_literal_url(entry: Any) -> bool:
    """Return True for a `url://` input, whose only line is the URL itself."""
    return isinstance(entry, str) and entry.startswith("url://")


def _functions(arguments: Mapping[str, Any]) -> Iterator[Any]:
    """Yield all functions of a job, including those in its stages and its `params`."""
    stages = [vars(stage) for _, stage, *_ in arguments["pipeline"] or ()]
    params = getattr(arguments["params"], "__dict__", arguments["params"])
    for mapping in (arguments, *stages, params if isinstance(params, Mapping) else {}):
        yield from filter(callable, flatten(mapping.values()))


def _module(required: str | Iterable[str]) -> str:
    """Return the name of a `required_modules` entry, importing it first if it has a path."""
    if isinstance(required, str):
        return required
    name, path = required
    if name not in sys.modules:
        file = Path(path, "__init__.py") if Path(path).is_dir() else Path(path)
        spec = spec_from_file_location(name, file)
        if spec is None or spec.loader is None or not file.is_file():
            raise BadJob(f"{path}, one of required_modules, is not a Python module")
        sys.modules[name] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules[name])
    return name
