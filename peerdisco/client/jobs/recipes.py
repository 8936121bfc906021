"""Computes the cache key of each stage of a job with `cache`.

A stage's key, called its recipe, is a hash of everything that determines the stage's output. Every
option is included unless its row opts out, so overlooking a new option can cause a cache miss
but never a wrong result. The coordinator adds each task's inputs to the key
(`node/coordination/state/task_keys.py`), and `program/fingerprint.py` hashes the values.
"""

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
from peerdisco.spec.inputs.stage_inputs import may_read, read_later
from peerdisco.spec.job_options import (
    DISCO_PACK,
    NATIVE_ATTRIBUTES,
    NOT_IN_KEY,
    OPTIONS,
    Source,
    is_total,
)
from peerdisco_common.codec import BadMessage

CACHE_S = 7 * 86_400.0
"""The default of `cache_for`."""
AUTO_LABELS = 256
"""The fixed number of labels (hash buckets) of a cached job with `partitions="auto"`.

The number is fixed because a map's output must not depend on the number of inputs. Compared with 64
labels, a count with a combiner took 4% more CPU time with 256 labels, and 20% more with 1,024.
"""
DETAILS_MAX = 100
"""How many of a stage's functions and globals are hashed separately to explain cache misses."""

OF_RESULTS = frozenset(
    {"output", "output_format", "output_columns", "output_shape", "row_group_rows", "temporary"}
)
"""The options that affect only the last stage."""
_HASHED_IN_PARTS = frozenset({"pipeline", STAGES, "by_input", DISCO_PACK})
_READER_OPTIONS = ("reader", "input_stream")
"""The options that the first stage stores for each named input, whichever stage reads the input."""

_SPARE_ATTRIBUTES = frozenset(
    # A method may use `self.cpus`, which is not part of the key as an option.
    ({name for name, one in OPTIONS.items() if Source.CLASS in one.sources} - NATIVE_ATTRIBUTES)
    | {"name", "_output", "_has_shown_messages", "_shown_forecasts"}
    | {"_peer", "_inline_job", "_run_arguments", "_completion", "_known_side_results"}
    | {"_extra", "_jobargs", "settings"}  # of a Disco job
)
"""A job's attributes to leave out of keys, since a bound method is pickled with its whole job."""


def with_recipes(spec: JobSpec, plan: JobPlan) -> JobSpec:
    """Return the spec with each stage's cache key added.

    Hold `PICKLING` when calling. Raises BadJob.
    """
    modules = find_own_modules()
    while True:
        with own_modules_by_value(modules):
            recipes = tuple(_Recipes(spec, plan))
        # Hashing loads what the functions import, which is sent too: repeat until nothing is new.
        before = modules
        modules = find_own_modules()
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
    """Partition a job's data in the same way as its cached outputs, so that they can be reused.

    The partitioning is that of the last job that used `resume` and wrote to this cache.

    Return the spec with that job's number of labels, and the way in which that job split its
    inputs.
    """
    assert spec.reuse is not None
    with suppress(Refused, Unavailable, KeyError, ValueError, BadMessage):  # usually none is stored
        labels, cuts = labels_and_cuts(cluster.attributes(cache_tag(spec, 0))[CUTS])
        reuse = msgspec.structs.replace(spec.reuse, labels=labels)
        return msgspec.structs.replace(spec, reuse=reuse), cuts
    return spec, ()


class _Recipes:
    """Iterates over the cache keys of a job's stages.

    The final stage that commits an `output` has no cache key.
    """

    def __init__(self, spec: JobSpec, plan: JobPlan) -> None:
        self._spec = spec
        self._plan = plan
        self._stages = spec.stages[:-1] if spec.output else spec.stages
        cache = plan.values["cache"]
        self._version_label = cache if isinstance(cache, str) else ""
        """The user's version string, as in `cache="v1"`, which replaces the hash of the code."""
        self._fingerprints: dict[tuple[int, bool], tuple[object, Fingerprint]] = {}
        self._places = package_places()

    def __iter__(self) -> Iterator[Recipe]:
        digest = ""
        for number, stage in enumerate(self._stages):
            parts = self._hash_parts(number)
            # Records bring their classes along, so the same bytes do not mean the same behaviour.
            parts |= {"the stage before": digest} if digest else {}
            digest = _hash((stage.name, sorted(parts.items())), size=32)
            parts.pop("sharing")
            details = () if self._version_label else islice(self._hash_details(number), DETAILS_MAX)
            yield Recipe(digest, (*parts.items(), *details))
        _check_names(_sent_classes(fingerprint for _, fingerprint in self._fingerprints.values()))

    def _hash_parts(self, number: int) -> dict[str, str]:
        """Return the hash of each component of a stage's key, by the name that users see."""
        values = self._collect_values(number)
        if number == 0 and not self._version_label and (classes := self._later_classes()):
            values["the classes of later stages"] = classes
        with_code = [self._fingerprint(*item) for item in values.items()]
        if any(
            fingerprint.is_open for fingerprint in with_code
        ):  # a worker has all stages' functions loaded
            for other in range(len(self._stages)):
                values = self._collect_values(other) | values
            with_code = [self._fingerprint(*item) for item in values.items()]
        for name, fingerprint in zip(values, with_code, strict=True):
            if fingerprint.unloaded and not self._version_label:
                raise BadJob(
                    f"cannot make a cache key of the job's {name}: it imports your module "
                    f"{fingerprint.unloaded[0]}, whose import fails on this machine. Fix the "
                    "import, or give the code a version yourself, as in cache='v1'"
                )
        in_key = [
            self._fingerprint(*item, with_code=not self._version_label) for item in values.items()
        ]
        parts = {
            name: fingerprint.digest.hex()[:32]
            for name, fingerprint in zip(values, in_key, strict=True)
        }
        context = {
            "sharing": shared_objects(in_key),
            **self._describe_context(number),
            **dict(self._worker_files()),
            **dict(_package_files(with_code, self._places, with_code=not self._version_label)),
            **{
                f"the library {name}": version
                for name, version in _library_versions(with_code, values).items()
            },
            "Python": self._spec.python,
            "peerdisco": own_build(),  # the client's; nodes compare theirs in `restore_or_run.py`
        }
        if self._version_label:  # other users and jobs may use the same version string
            context["cache"] = (
                self._version_label,
                self._spec.owner,
                self._spec.name.partition("@")[0],
            )
        return parts | {name: _hash(value) for name, value in context.items()}

    def _hash_details(self, number: int) -> Iterator[tuple[str, str]]:
        """Yield a separate hash for each global variable and function that a stage uses.

        After a cache miss, these hashes show what has changed.
        """
        details: dict[str, list[object]] = {}
        for item in self._collect_values(number).items():
            fingerprint = self._fingerprint(*item)
            for name, value in fingerprint.globals.items():
                if not isinstance(value, FunctionType | type | ModuleType | Future):
                    details[f"the global {name}"] = [value]
            for function in fingerprint.contents.own_functions():
                name = f"the code of {function.__qualname__}"
                details.setdefault(name, []).append(function.__code__)
        for name, values in details.items():
            with suppress(Unkeyable):  # a value may hold the job, with unhashable attributes
                yield name, Fingerprint(values, with_code=False).digest[:8].hex()

    def _collect_values(self, number: int) -> dict[str, Any]:
        """Return the functions and options of a stage, by the names that users see."""
        plan = self._plan
        values = dict(self._options(plan, number))
        first_stage = self._stages[0].name
        reader_keys = ["encoding", *(f"{key} of stage {first_stage!r}" for key in _READER_OPTIONS)]
        later_stages_read = bool(read_later(self._stages))
        if later_stages_read:  # The job's own reader options are those of its first input.
            values = {key: value for key, value in values.items() if key not in reader_keys}
        for name, input_plan in plan.by_input.items():
            if not may_read(self._stages, number, name):
                continue
            for key, value in self._options(input_plan, 0):
                if later_stages_read:
                    is_included = key in reader_keys
                else:
                    is_included = key not in ("params", "required_files")
                if is_included:
                    values[f"{key} of the input {name!r}"] = value
        if "required_files" in values:
            values["required_files"] = dict(sorted(values["required_files"].items()))
        if modules := list(imported_modules((), values.get("required_modules", ()))):
            values["the code of required_modules"] = modules
        return values

    def _later_classes(self) -> tuple[type, ...]:
        """Return the classes that later stages use, but the first stage does not.

        Instances of these classes may still occur in the job's input.
        """
        first, *later = (
            _sent_classes(self._fingerprint(*item) for item in self._collect_values(number).items())
            for number in range(len(self._stages))
        )
        known = set(map(id, first))
        return tuple(kind for kinds in later for kind in kinds if id(kind) not in known)

    def _options(self, plan: JobPlan, number: int) -> Iterator[tuple[str, Any]]:
        stage = self._stages[number].name
        is_last = number == len(self._stages) - 1
        for name, value in (plan.values | plan.functions).items():
            option = OPTIONS.get(name)
            if name in {*NOT_IN_KEY, *_HASHED_IN_PARTS, "warnings"} or (
                name in OF_RESULTS and not is_last
            ):
                continue
            if option is None or option.stage in ("", stage):
                yield name, value
        if "max_bad_records" in plan.values and "retry_on" in plan.values:
            yield "retry_on", plan.values["retry_on"]  # these errors must not have been skipped
        for name, value in plan.functions.get(STAGES, {}).get(stage, {}).items():
            yield f"{name} of stage {stage!r}", value

    def _describe_context(self, number: int) -> dict[str, object]:
        """Return the job-wide properties that affect a stage's output. See `worker/tasks.py`."""
        functions = self._plan.functions
        stage = self._stages[number]
        holders = [functions, *functions.get(STAGES, {}).values()]
        has_own_format = any(
            name.endswith("output_stream") for holder in holders for name in holder
        )
        by_lines = isinstance(functions.get("reduce"), ReduceCommand)
        return {
            "the stages": (
                (number, stage.grouping.value, number == len(self._stages) - 1),
                (STAGES in functions, has_own_format, tuple(self._plan.by_input)),
            ),
            "partitioning": (is_total(functions.get("sort")), by_lines),
        }

    def _worker_files(self) -> Iterator[tuple[str, object]]:
        """Yield the parts of the cache key for a worker that is not written in Python.

        A `cache` string replaces its program.
        """
        if (data := self._plan.values.get(DISCO_PACK)) is None:
            return
        from zipfile import ZipFile

        from peerdisco.foreign.packs import parse_disco

        pack = parse_disco(data)
        yield "the worker", (pack.worker, [stage.name for stage in pack.stages])
        yield "the worker's environment", sorted(pack.environment.items())
        with ZipFile(io.BytesIO(pack.home)) as home:
            files = {str(PurePosixPath(name)): home.read(name) for name in sorted(home.namelist())}
        program = files.pop(str(PurePosixPath(pack.worker)), None)
        yield "the worker's program", None if self._version_label else program
        yield "the worker's files", files

    def _fingerprint(self, name: str, value: object, *, with_code: bool = True) -> Fingerprint:
        if (key := (id(value), with_code)) not in self._fingerprints:
            spare = self._spare if with_code else self._fingerprint(name, value).unread()
            try:
                fingerprint = Fingerprint(
                    value, with_code=with_code, spare=spare, sought=self._places
                )
                self._fingerprints[key] = value, fingerprint
            except Unkeyable as error:
                raise BadJob(
                    f"cannot make a cache key of the job's {name}: {error}. A cache key can only "
                    "include values that can be pickled, so create this object inside the function"
                ) from error.__cause__
        return self._fingerprints[key][1]

    @cached_property
    def _spare(self) -> Spare:
        return find_spare_attributes(self._plan)


def find_spare_attributes(plan: JobPlan) -> Spare:
    """Return the attributes of a `Job` object that must not affect its cache keys.

    This matters only if the job's functions are methods of the job itself.
    """
    functions = plan.functions
    for holder in (functions, *functions.get(STAGES, {}).values()):
        for job in (
            getattr(value, "__self__", None) for value in holder.values() if callable(value)
        ):
            if issubclass(job if isinstance(job, type) else type(job), Future):
                return Spare(job, _SPARE_ATTRIBUTES)
    return Spare()


def _sent_classes(fingerprints: Iterable[Fingerprint]) -> list[type]:
    definitions = (fingerprint.contents.definitions.values() for fingerprint in fingerprints)
    return list(filter(is_sent, chain.from_iterable(definitions)))


def _check_names(classes: Iterable[type]) -> None:
    """Raise BadJob if two different classes have the same name.

    Their instances could be confused in cached records.
    """
    seen: dict[str, type] = {}
    for kind in classes:
        if seen.setdefault(name_of(kind), kind) is not kind:
            raise BadJob(
                f"cannot cache a job with two classes named {kind.__qualname__}, because their "
                "instances could be confused in its records. If you have redefined the class, as "
                "in a notebook, recreate its instances and subclasses too. Otherwise, give each "
                "class a __qualname__ of its own"
            )


def _package_files(
    fingerprints: Sequence[Fingerprint], places: Mapping[bytes, str], *, with_code: bool
) -> Iterator[tuple[str, Mapping[str, object]]]:
    """Yield the files of the user's own packages that the hashed values import or refer to."""
    functions = [
        function
        for fingerprint in fingerprints
        for function in fingerprint.contents.own_functions()
    ]
    is_open = any(
        fingerprint.is_open for fingerprint in fingerprints
    )  # then it may import any of the files
    walked = {function.__globals__.get("__file__") for function in functions if not is_open}
    sent = {package.name: package for package in needed_packages(functions, lambda _: None)}
    named = {
        places[place]: os.fsdecode(place)
        for fingerprint in fingerprints
        for place in fingerprint.found
    }
    for name in sorted(named.keys() - sent.keys()):
        if (data := package_files(Path(named[name]))) is None:
            warn(
                f"the files of the package {name} are too large for the cache's key, so a change "
                "to them goes unnoticed: pass those that the tasks read as required_files"
            )
        data_files = {
            path: content for path, content in (data or {}).items() if not path.endswith(".py")
        }
        yield f"the files of the package {name}", data_files
    for package in sent.values():
        files: dict[str, object] = {}
        for path, content in package.files().items() if package.compressed else ():
            if not path.endswith(".py"):
                files[path] = content
            elif with_code and f"{package.folder}/{path}" not in walked:  # a task may import it
                files[path] = _dump_syntax(content)
        yield f"the files of the package {package.name}", files


def _dump_syntax(source: bytes) -> str | bytes:
    """Dump the syntax tree of a source file, which omits comments and line numbers."""
    import ast

    with suppress(SyntaxError, ValueError, RecursionError):
        return ast.dump(ast.parse(source))
    return source


def _library_versions(
    fingerprints: Sequence[Fingerprint], options: Mapping[str, Any]
) -> dict[str, str]:
    """Return the versions of the libraries that the values import, and of their dependencies."""
    own_packages = {name.partition(".")[0] for name in own_names()}
    names = {
        name
        for fingerprint in fingerprints
        for name in (*fingerprint.modules, *imports_of(fingerprint.contents))
    }
    imports = {
        name: Need.RUN for name in sorted(names) if name.partition(".")[0] not in own_packages
    }
    versions = with_requirements(libraries_of(imports, options))
    return {name: f"{version} {local_build(name)}" for name, version in versions.items()}


def _hash(value: object, size: int = 16) -> str:
    return Fingerprint(value).digest[:size].hex()
