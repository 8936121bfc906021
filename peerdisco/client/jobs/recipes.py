"""The recipes of a job with `cache`: for each stage, a hash of all that makes its outputs.

An option counts unless `NOT_IN_KEY` names it, so forgetting a new one costs time, never a wrong
result. Inputs are added by the coordinator (`coordination/state/task_keys.py`), and values are
hashed by `program/fingerprint.py`.
"""

from __future__ import annotations

import io
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import chain, islice
from pathlib import Path, PurePosixPath
from types import FunctionType, ModuleType
from typing import Any

import msgspec

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, Refused, Unavailable
from peerdisco.client.jobs.future import Future
from peerdisco.client.jobs.planning import JobPlan
from peerdisco.client.warnings import warn
from peerdisco.functions.commands import ReduceCommand
from peerdisco.host.own_build import own_build
from peerdisco.messages import Cut, JobSpec, Need, Recipe, Reuse
from peerdisco.node.output_cache.names import CUTS, cache_tag, labels_and_cuts
from peerdisco.program.class_ids import is_sent, name_of
from peerdisco.program.distributions import local_build
from peerdisco.program.extras import STAGES
from peerdisco.program.files import needed_packages, package_files, package_places
from peerdisco.program.fingerprint import Fingerprint, Spare, Unkeyable, shared_objects
from peerdisco.program.libraries import imports_of, libraries_of, with_requirements
from peerdisco.program.modules import (
    find_own_modules,
    imported_modules,
    own_modules_by_value,
    own_names,
)
from peerdisco.spec.job_options import DISCO_PACK, OPTIONS, Source, is_total
from peerdisco.spec.stage_inputs import may_read, read_later
from peerdisco_common.codec import BadMessage

CACHE_S = 7 * 86_400.0
"""The default of `cache_for`."""
AUTO_LABELS = 256
"""The fixed number of labels of a cached job with `partitions="auto"`.

A map's output must not depend on the number of inputs. A count with a combiner took 4 % more CPU
than with 64 labels, and with 1024 a fifth more.
"""
DETAILS_MAX = 100
"""The maximum number of a stage's functions and globals that can be named as a miss's cause."""

NOT_IN_KEY = frozenset(
    {
        *("input", "inputs", "split_size", "sql_inputs"),  # they are in the keys of the tasks
        "query_times",  # the stages that use one have it in their SQL
        "output_change",  # only the commit reads it
        *("retries", "retry_on", "timeout", "max_failed_inputs", "max_bad_records", "backups"),
        *("cpus", "gpus", "labels", "memory", "max_cores", "priority", "runner", "wheels"),
        *("owner", "save", "save_results", "status_interval", "warnings"),
        *("cache", "cache_for", "resume", "recompute_from", "resumable_for"),
    }
)
"""The options that do not change what a task writes, if it succeeds."""
OF_RESULTS = frozenset({"output", "output_format", "output_columns", "temporary"})
"""The options that affect only the last stage."""
_TAKEN_APART = frozenset({"pipeline", STAGES, "by_input", DISCO_PACK})
_READING = ("reader", "input_stream")
"""What the first stage has for each named input, whichever stage reads it."""

_SPARE_ATTRIBUTES = frozenset(
    {name for name, option in OPTIONS.items() if Source.CLASS in option.sources}
    | {"name", "_output", "_has_shown_messages", "_shown_forecasts"}
    | {"_peer", "_inline_job", "_run_arguments", "_completion", "_known_side_results"}
    | {"_extra", "_jobargs", "settings"}  # of a Disco job
)
"""A job's attributes to leave out of keys, since a bound method is pickled with its whole job."""


def with_recipes(spec: JobSpec, plan: JobPlan) -> JobSpec:
    """Add the recipes to the spec of a job with `cache`. Needs `PICKLING` held; raises BadJob."""
    modules = find_own_modules()
    while True:
        with own_modules_by_value(modules):
            recipes = tuple(_Recipes(spec, plan))
        # Hashing loads what the functions import, which is sent too: repeat until nothing is new.
        before, modules = modules, find_own_modules()
        if modules == before:
            break
    reuse = msgspec.structs.replace(
        spec.reuse or Reuse(),
        recipes=recipes,
        cache_s=plan.values.get("cache_for", CACHE_S),
        labels=AUTO_LABELS if spec.auto_partitions else 0,
    )
    return msgspec.structs.replace(spec, reuse=reuse)


def cut_as_cached(cluster: Cluster, spec: JobSpec) -> tuple[JobSpec, tuple[Cut, ...]]:
    """Adopt the labels, and return the cuts, of the last resuming job that used this cache."""
    assert spec.reuse is not None
    with suppress(Refused, Unavailable, KeyError, ValueError, BadMessage):  # usually none is stored
        labels, cuts = labels_and_cuts(cluster.attributes(cache_tag(spec, 0))[CUTS])
        reuse = msgspec.structs.replace(spec.reuse, labels=labels)
        return msgspec.structs.replace(spec, reuse=reuse), cuts
    return spec, ()


class _Recipes:
    """The recipes of a job's stages, except for the stage that commits an `output`."""

    def __init__(self, spec: JobSpec, plan: JobPlan) -> None:
        self._spec, self._plan = spec, plan
        self._stages = spec.stages[:-1] if spec.output else spec.stages
        self._word = word if isinstance(word := plan.values["cache"], str) else ""
        self._known: dict[tuple[int, bool], tuple[object, Fingerprint]] = {}
        self._places = package_places()

    def __iter__(self) -> Iterator[Recipe]:
        before = ""
        for number, stage in enumerate(self._stages):
            parts = self._parts(number)
            # Records bring their classes along, so the same bytes do not mean the same behaviour.
            parts |= {"the stage before": before} if before else {}
            before = _hash((stage.name, sorted(parts.items())), size=32)
            parts.pop("sharing")
            details = () if self._word else islice(self._details(number), DETAILS_MAX)
            yield Recipe(before, (*parts.items(), *details))
        _check_names(_sent_classes(one for _, one in self._known.values()))

    def _parts(self, number: int) -> dict[str, str]:
        values = self._values(number)
        if number == 0 and not self._word and (classes := self._later_classes()):
            values["the classes of later stages"] = classes
        whole = [self._fingerprint(*item) for item in values.items()]
        if any(one.is_open for one in whole):  # a worker has all stages' functions loaded
            for other in range(len(self._stages)):
                values = self._values(other) | values
            whole = [self._fingerprint(*item) for item in values.items()]
        for name, one in zip(values, whole, strict=True):
            if one.unloaded and not self._word:
                raise BadJob(
                    f"cannot make a cache key of the job's {name}: it imports your module "
                    f"{one.unloaded[0]}, whose import fails on this machine. Fix that, or name "
                    "the code's version yourself, as in cache='v1'"
                )
        counted = [self._fingerprint(*one, with_code=not self._word) for one in values.items()]
        parts = {name: one.digest.hex()[:32] for name, one in zip(values, counted, strict=True)}
        further = {
            "sharing": shared_objects(counted),
            **self._place(number),
            **dict(self._worker_files()),
            **dict(_package_files(whole, self._places, with_code=not self._word)),
            **{f"the library {name}": one for name, one in _versions(whole, values).items()},
            "Python": self._spec.python,
            "peerdisco": own_build(),  # the client's; nodes compare theirs in `restore_or_run.py`
        }
        if self._word:  # other users and jobs may use the same word
            further["cache"] = self._word, self._spec.owner, self._spec.name.partition("@")[0]
        return parts | {name: _hash(value) for name, value in further.items()}

    def _details(self, number: int) -> Iterator[tuple[str, str]]:
        """Yield a hash of each global and function, so that a cache miss can name its cause."""
        found: dict[str, list[object]] = {}
        for item in self._values(number).items():
            one = self._fingerprint(*item)
            for name, value in one.globals.items():
                if not isinstance(value, FunctionType | type | ModuleType | Future):
                    found[f"the global {name}"] = [value]
            for function in one.contents.own_functions():
                name = f"the code of {function.__qualname__}"
                found.setdefault(name, []).append(function.__code__)
        for name, values in found.items():
            with suppress(Unkeyable):  # a value may hold the job, with unhashable attributes
                yield name, Fingerprint(values, with_code=False).digest[:8].hex()

    def _values(self, number: int) -> dict[str, Any]:
        """Return the functions and options of a stage, by the names that users see."""
        plan = self._plan
        values = dict(self._options(plan, number))
        reading = ["encoding", *(f"{one} of stage {self._stages[0].name!r}" for one in _READING)]
        if is_spread := bool(read_later(self._stages)):  # the job's are those of its first input
            values = {key: value for key, value in values.items() if key not in reading}
        for name, one in plan.by_input.items():
            for key, value in self._options(one, 0) if may_read(self._stages, number, name) else ():
                if key in reading if is_spread else key not in ("params", "required_files"):
                    values[f"{key} of the input {name!r}"] = value
        if "required_files" in values:
            values["required_files"] = dict(sorted(values["required_files"].items()))
        required = values.get("required_modules", ())
        if modules := list(imported_modules((), required)):
            values["the code of required_modules"] = modules
        return values

    def _later_classes(self) -> tuple[type, ...]:
        """Return the classes that only later stages name; the first stage's input may hold them."""
        first, *later = (
            _sent_classes(self._fingerprint(*item) for item in self._values(number).items())
            for number in range(len(self._stages))
        )
        known = set(map(id, first))
        return tuple(kind for kinds in later for kind in kinds if id(kind) not in known)

    def _options(self, plan: JobPlan, number: int) -> Iterator[tuple[str, Any]]:
        stage, is_last = self._stages[number].name, number == len(self._stages) - 1
        for name, value in (plan.values | plan.functions).items():
            option = OPTIONS.get(name)
            if name in NOT_IN_KEY | _TAKEN_APART or (name in OF_RESULTS and not is_last):
                continue
            if option is None or option.stage in ("", stage):
                yield name, value
        if "max_bad_records" in plan.values and "retry_on" in plan.values:
            yield "retry_on", plan.values["retry_on"]  # these errors must not have been skipped
        for name, value in plan.functions.get(STAGES, {}).get(stage, {}).items():
            yield f"{name} of stage {stage!r}", value

    def _place(self, number: int) -> dict[str, object]:
        """Return what else in the job affects a stage's tasks; see `worker/tasks.py`."""
        functions, stage = self._plan.functions, self._stages[number]
        holders = [functions, *functions.get(STAGES, {}).values()]
        has_own_format = any(name.endswith("output_stream") for one in holders for name in one)
        by_lines = isinstance(functions.get("reduce"), ReduceCommand)
        return {
            "the stages": (
                (number, stage.grouping.value, number == len(self._stages) - 1),
                (STAGES in functions, has_own_format, tuple(self._plan.by_input)),
            ),
            "partitioning": (is_total(functions.get("sort")), by_lines),
        }

    def _worker_files(self) -> Iterator[tuple[str, object]]:
        """Yield the parts of a foreign worker; a `cache` string stands in for its program."""
        if (data := self._plan.values.get(DISCO_PACK)) is None:
            return
        from zipfile import ZipFile

        from peerdisco.foreign.packs import parse_disco

        pack = parse_disco(data)
        yield "the worker", (pack.worker, [one.name for one in pack.stages])
        yield "the worker's environment", sorted(pack.environment.items())
        with ZipFile(io.BytesIO(pack.home)) as home:
            files = {str(PurePosixPath(name)): home.read(name) for name in sorted(home.namelist())}
        program = files.pop(str(PurePosixPath(pack.worker)), None)
        yield "the worker's program", None if self._word else program
        yield "the worker's files", files

    def _fingerprint(self, name: str, value: object, *, with_code: bool = True) -> Fingerprint:
        if (key := (id(value), with_code)) not in self._known:
            spare = self._spare if with_code else self._fingerprint(name, value).unread()
            try:
                made = Fingerprint(value, with_code=with_code, spare=spare, sought=self._places)
                self._known[key] = value, made
            except Unkeyable as error:
                raise BadJob(
                    f"cannot make a cache key of the job's {name}: {error}. Only what can be "
                    "pickled has a key: create such an object inside the function"
                ) from error.__cause__
        return self._known[key][1]

    @cached_property
    def _spare(self) -> Spare:
        return find_spare_attributes(self._plan)


def find_spare_attributes(plan: JobPlan) -> Spare:
    """Return the attributes to leave out of hashes if the job's functions are its own methods."""
    functions = plan.functions
    for holder in (functions, *functions.get(STAGES, {}).values()):
        for job in (getattr(one, "__self__", None) for one in holder.values() if callable(one)):
            if issubclass(job if isinstance(job, type) else type(job), Future):
                return Spare(job, _SPARE_ATTRIBUTES)
    return Spare()


def _sent_classes(fingerprints: Iterable[Fingerprint]) -> list[type]:
    found = (one.contents.definitions.values() for one in fingerprints)
    return list(filter(is_sent, chain.from_iterable(found)))


def _check_names(classes: Iterable[type]) -> None:
    """Raises BadJob if a cached record of one class could be taken for one of another."""
    seen: dict[str, type] = {}
    for kind in classes:
        if seen.setdefault(name_of(kind), kind) is not kind:
            raise BadJob(
                f"cannot cache a job with two classes named {kind.__qualname__}, which could be "
                "confused in its records. If you have defined it again, as in a notebook, make its "
                "objects and subclasses again too; else give each a __qualname__ of its own"
            )


def _package_files(
    fingerprints: Sequence[Fingerprint], places: Mapping[bytes, str], *, with_code: bool
) -> Iterator[tuple[str, Mapping[str, object]]]:
    """Yield the files of the program's packages that these values need or name."""
    functions = [function for one in fingerprints for function in one.contents.own_functions()]
    is_open = any(one.is_open for one in fingerprints)  # then it may import any of the files
    walked = {function.__globals__.get("__file__") for function in functions if not is_open}
    sent = {package.name: package for package in needed_packages(functions, lambda _: None)}
    named = {places[place]: os.fsdecode(place) for one in fingerprints for place in one.found}
    for name in sorted(named.keys() - sent.keys()):
        if (data := package_files(Path(named[name]))) is None:
            warn(
                f"the files of the package {name} are too large for the cache's key, so a change "
                "to them goes unnoticed: pass those that the tasks read as required_files"
            )
        read = {path: one for path, one in (data or {}).items() if not path.endswith(".py")}
        yield f"the files of the package {name}", read
    for package in sent.values():
        files: dict[str, object] = {}
        for path, content in package.files().items() if package.compressed else ():
            if not path.endswith(".py"):
                files[path] = content
            elif with_code and f"{package.folder}/{path}" not in walked:  # a task may import it
                files[path] = _syntax(content)
        yield f"the files of the package {package.name}", files


def _syntax(source: bytes) -> str | bytes:
    """Dump the syntax tree of a source file, which omits comments and line numbers."""
    import ast

    with suppress(SyntaxError, ValueError, RecursionError):
        return ast.dump(ast.parse(source))
    return source


def _versions(fingerprints: Sequence[Fingerprint], options: Mapping[str, Any]) -> dict[str, str]:
    """The versions of the libraries that these values import, and of their requirements."""
    own = {name.partition(".")[0] for name in own_names()}
    names = {name for one in fingerprints for name in (*one.modules, *imports_of(one.contents))}
    imports = {name: Need.RUN for name in sorted(names) if name.partition(".")[0] not in own}
    versions = with_requirements(libraries_of(imports, options))
    return {name: f"{version} {local_build(name)}" for name, version in versions.items()}


def _hash(value: object, size: int = 16) -> str:
    return Fingerprint(value).digest[:size].hex()
