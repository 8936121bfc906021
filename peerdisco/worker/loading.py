"""Unpickles the functions and parameters of a serialized job (a job pack).

Packs are cached for a job's next tasks, but unpickled again for every task. Otherwise, changes that
a function makes to its globals or classes would affect later tasks in this worker; only a
persistent process wants that (`persistent.py`). See also `tasks.py`, which calls the functions.
"""

import io
import mmap
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, BinaryIO, Protocol

import cloudpickle
from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.dataflow.files import Files
from peerdisco.functions.params import Params
from peerdisco.messages import JobSpec
from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program import submodules
from peerdisco.program.extras import EXTRAS, STAGES
from peerdisco.program.per_process import Objects
from peerdisco.spec.reports.library_notes import UNLOADABLE
from peerdisco.spec.writing.written_output import COMMIT
from peerdisco_common.bounded import BoundedDict

PACKS_MAX = 4
"""Packs that a worker caches."""

MAP, REDUCE = "map", "reduce"
"""The stages of a classic job."""

Function = Callable[..., Any]
type Buffers = Iterable[memoryview]

CLASSES = internals.classes()
_OWN_MODULE = re.compile(r"module (named )?'peerdisco[._']")


class Loader(Protocol):
    """Unpickles what one task needs of a job."""

    def load(self, data: bytes, modules: tuple[str, ...], buffers: Buffers = (), /) -> Any:
        """Unpickle `data`, whose large arrays are in `buffers`.

        `modules` names the program's own modules, which were pickled by value.
        """


class PlainLoader:
    """Unpickles functions as cloudpickle does by default, without putting them into modules."""

    def load(self, data: bytes, modules: tuple[str, ...], buffers: Buffers = (), /) -> Any:
        del modules
        return submodules.Unpickler(io.BytesIO(data), buffers=buffers).load()


class BadFunctions(ValueError):
    """Raised when a job's functions cannot be used on this node.

    The message is meant for the author of the functions.
    """


class MissingHere(BadFunctions):
    """The functions cannot be loaded on this node, which may lack a library that others have."""


class WorkerFailed(BadFunctions):
    """A worker in another language failed at a task; another attempt may succeed."""


@dataclass(frozen=True, slots=True)
class StageOptions:
    """The functions and options of one stage. `peerdisco.Stage` describes those of a pipeline."""

    init: Function | None = None
    process: Function | None = None
    done: Function | None = None
    input_hook: Function | None = None
    reader: Function | None = None
    input_stream: Sequence[Function] = ()
    output_stream: Sequence[Function] = ()
    combine: bool = False
    sort: bool = False
    repeats_input: bool = False
    reads_range: bool = False


@dataclass(frozen=True, slots=True)
class WorkerOptions:
    """The job options that workers receive, under the names that they have in the pickle.

    `peerdisco/spec/job_options.py` defines which options are sent to workers.

    Attributes:
        stages: The stages of a pipeline by name; None for a classic job.
        by_input: For each named input, the options with its map and its reader.
        warnings: From the client, to be reported with each task.
        items: The `ItemSetup` of a job over items.
        scratch_files: Whether to discard the files that tasks leave. By default, items keep them.
    """

    map: Function | None = None
    reduce: Function | None = None
    combiner: Function | None = None
    partition: Function | None = None
    map_init: Function | None = None
    reduce_init: Function | None = None
    map_reader: Function | None = None
    reduce_reader: Function | None = None
    map_input_stream: Sequence[Function] = ()
    map_output_stream: Sequence[Function] = ()
    reduce_input_stream: Sequence[Function] = ()
    reduce_output_stream: Sequence[Function] = ()
    sort: bool | str = False
    encoding: str | None = None
    isolated: bool | str = False
    required_files: Mapping[str, bytes] = field(default_factory=dict)
    schemes: Mapping[str, Function] = field(default_factory=dict)
    status_interval: int = 0
    profile: bool = False
    retry_on: tuple[type[Exception], ...] = ()
    stages: Mapping[str, StageOptions] | None = None
    warnings: Sequence[str] = ()
    verbatim_raw: bool = False
    output: str = ""
    output_format: str = ""
    output_columns: Sequence[str] = ()
    output_shape: bytes = b""
    row_group_rows: int | None = None
    by_input: Mapping[str, WorkerOptions] = field(default_factory=dict)
    items: tuple[Any, ...] = ()
    scratch_files: bool | None = None
    decimal_context: Mapping[str, Any] | None = None

    @classmethod
    def from_mapping(cls, named: Mapping[str, Any]) -> WorkerOptions:
        """Build the options from the mapping in a serialized job.

        Keys that are needed only for unpickling are ignored.
        """
        known = _fields_in(named, cls)
        if (stages := known.get(STAGES)) is not None:
            known[STAGES] = {
                name: StageOptions(**_fields_in(options, StageOptions))
                for name, options in stages.items()
            }
        inputs = known.get("by_input", {})
        known["by_input"] = {name: cls.from_mapping(options) for name, options in inputs.items()}
        return cls(**known)

    def stage(self, name: str) -> StageOptions:
        """Return the options of a stage of a pipeline or a map-reduce job. Raises BadFunctions."""
        if self.output and name == COMMIT:
            return StageOptions()
        if self.stages is not None:
            if name not in self.stages:
                raise BadFunctions(f"the job has no functions for its stage {name!r}")
            return self.stages[name]
        if name == MAP:
            return StageOptions(
                reader=self.map_reader,
                input_stream=self.map_input_stream,
                output_stream=self.map_output_stream,
            )
        return StageOptions(
            reader=self.reduce_reader,
            input_stream=self.reduce_input_stream,
            output_stream=self.reduce_output_stream,
            sort=bool(self.sort),
        )


def _fields_in(named: Mapping[str, Any], kind: type[Any]) -> dict[str, Any]:
    fields = kind.__dataclass_fields__
    return {name: value for name, value in named.items() if name in fields and value is not None}


@dataclass(frozen=True, slots=True)
class Functions:
    """The loaded functions and options of a job. The parameters stay pickled until requested.

    Attributes:
        spec: The pack's spec without its inputs, which may be many.
        extras: Held only to keep them alive, since nothing else may refer to a subclass.
        objects: What its `per_process` functions have built.
        kept: State that tasks leave for later ones in a persistent process, keyed by its class.
        map_buffers: Yields a private view of some of the pack's large buffers.
    """

    options: WorkerOptions
    payload: jobpack.Payload
    loader: Loader
    extras: object = None
    spec: JobSpec | None = None
    objects: Objects = field(default_factory=Objects, compare=False)
    kept: dict[type, Any] = field(default_factory=dict, compare=False)
    map_buffers: Callable[[jobpack.Extents], Buffers] = field(default=lambda _: (), compare=False)

    def params(self) -> Any:
        """Unpickle a fresh copy of the job's parameters. Raises BadFunctions."""
        buffers = self.map_buffers(self.payload.params_buffers)
        params = _unpickle("parameters", self.loader, self.payload.params, self.payload, buffers)
        return Params() if params is None else params


class FunctionCache:
    """Caches the pickled functions of recently used jobs.

    `loader` takes a path, and creates the unpickler for one task.
    """

    def __init__(self, files: Files, loader: Callable[[str], Loader] | None = None) -> None:
        self._files = files
        self._loader = loader
        self._packs: BoundedDict[tuple[str, str], _Pickled] = BoundedDict(PACKS_MAX)
        self._own_classes = frozenset(CLASSES)
        self._prepared: Functions | None = None

    def clear(self) -> None:
        self._packs.clear()
        self._prepared = None

    def prepare(self, pack_id: str, path: str, stage: int | None) -> Functions | None:
        """Unpickle a job's functions in advance, so that a later `load` is fast.

        Returns None if that fails. `load` will then raise the error.
        """
        with suppress(Exception):
            self._prepared = self.load(pack_id, path, stage)
        return self._prepared

    def load(self, pack_id: str, path: str, stage: int | None = None) -> Functions:
        """Unpickle the functions of a serialized job, or only those that one of its stages needs.

        Raises OSError, BadPack or BadFunctions.
        """
        slot = (pack_id, path)
        pickled = self._packs[slot] = self._packs.use(slot) or _read(self._files, path)
        payload = pickled.payload.for_stage(stage)
        prepared, self._prepared = self._prepared, None
        if prepared is not None and prepared.payload.functions is payload.functions:
            return prepared
        for class_id in list(CLASSES):
            if class_id not in self._own_classes:
                CLASSES.pop(class_id, None)  # the previous task may have changed it
        return pickled.load(payload, self._loader(path) if self._loader else PlainLoader())


@dataclass(frozen=True, slots=True)
class _Pickled:
    """The pickled content of a job, with the version of cloudpickle that wrote it."""

    payload: jobpack.Payload
    cloudpickle: str
    spec: JobSpec
    map_buffers: Callable[[jobpack.Extents], Buffers]

    def load(self, payload: jobpack.Payload, loader: Loader) -> Functions:
        buffers = self.map_buffers(payload.function_buffers)
        try:
            named = _unpickle("functions", loader, payload.functions, payload, buffers)
        except BadFunctions as error:
            if self.cloudpickle == cloudpickle.__version__:
                raise
            versions = (
                f"made with cloudpickle {self.cloudpickle}, this node has {cloudpickle.__version__}"
            )
            raise type(error)(f"{error} ({versions})") from error
        if not isinstance(named, dict):
            raise BadFunctions("the job pack does not contain named functions")
        return Functions(
            WorkerOptions.from_mapping(named),
            payload,
            loader,
            named.get(EXTRAS),
            self.spec,
            map_buffers=self.map_buffers,
        )


def _read(files: Files, path: str) -> _Pickled:
    with files.open_read(path) as file:
        pack = jobpack.read_header(file)
        payload = jobpack.read_payload(file)
    spec = replace(pack.spec, inputs=(), origins=(), blocks=None)
    return _Pickled(payload, pack.cloudpickle, spec, partial(_map_buffers, files, path))


def _map_buffers(files: Files, path: str, extents: jobpack.Extents) -> Iterator[memoryview]:
    """Map a pack when an unpickler asks for its first buffer, so that no two loads share it."""
    with files.open_read(path) as file:
        content = memoryview(map_privately(file))
    yield from jobpack.find_buffers(content, extents)


def map_privately(file: BinaryIO) -> mmap.mmap | bytearray:
    """Map a file copy-on-write, or read it into a private buffer if it is no real file."""
    try:
        descriptor = file.fileno()
    except AttributeError, io.UnsupportedOperation:
        return bytearray(file.read())
    return mmap.mmap(descriptor, 0, access=mmap.ACCESS_COPY, trackfd=False)


def _unpickle(
    what: str, loader: Loader, data: bytes, payload: jobpack.Payload, buffers: Buffers
) -> Any:
    try:
        return loader.load(data, payload.modules, buffers)
    except Exception as error:
        reason = f"{type(error).__name__}: {error}"
        if _OWN_MODULE.search(reason) and isinstance(error, ImportError | AttributeError):
            raise MissingHere(
                f"cannot load the job's {what} on this node: {reason}. The job was packed by "
                "another release of peerdisco. Submit it again with this node's release."
            ) from error
        raise MissingHere(
            f"cannot load the job's {what} on this node: {reason}. {UNLOADABLE}"
        ) from error
