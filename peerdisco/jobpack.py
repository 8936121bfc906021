"""The job pack: what a client sends so that workers can run its functions.

    8 bytes   MAGIC, with the version in its last byte
    4 bytes   length of the header
    header    CBOR: the JobSpec and the version of cloudpickle that made the payload
    payload   CBOR: two pickles, the functions and the parameters

Daemons read the header only, and everything that can be refused is refused there: another Python
minor would load the functions and crash when it calls them. Only `peerdisco/worker` unpickles the
payload. `build` runs at the client, where the functions are; `parse` anywhere.
"""

from __future__ import annotations

import _thread
import io
import re
import struct
import sys
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache, partial
from operator import attrgetter
from types import CellType, CodeType, FunctionType, ModuleType
from typing import IO, Any, ClassVar, NamedTuple, cast

import msgspec

from peerdisco import limits
from peerdisco.foreign import DISCO_PACK
from peerdisco.job_options import Destination, sent_to, wire_version
from peerdisco.messages import INPUTS_MAX, WIRE, Grouping, JobSpec, RunOptions, Stage
from peerdisco.program_modules import imported_modules, own_modules_by_value
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.urls import split_token

MAGIC = b"\x89PDJOB\n\x01"
"""Not text in any encoding. Its last byte is the lowest wire version that can run the pack."""

PACK_BYTES_MAX = 256 << 20

HEADER_BYTES_MAX = 64 << 20
"""A header lists all inputs of a job; a longer one is rejected."""

NAME = re.compile(r"[A-Za-z0-9_\-@:]{1,256}")
"""Valid job names. A job that has ended is archived under a tag with its name."""

OWNER_CHARACTERS_MAX = 255
"""The same limit as for the owner of a tag."""

ITEMS_MAX = 20 * INPUTS_MAX
"""Maximum number of reads in decoding a header; a text needs up to three, and a list one."""

PLAIN_HEADER_BYTES = 1 << 20
"""A shorter header cannot exceed `ITEMS_MAX`, and is quick to decode."""

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
"""The `major.minor` of this interpreter."""

STAGES = "stages"
"""The pickled key of a pipeline's functions, which are mapped by the names of its stages."""

READY_MADE_MODULE = "peerdisco.functions"
"""Nodes of the first release do not have this module."""

HINTED = "hinted"
"""The pickled key of classes that only type hints mention, and of modules that are sent whole."""

THREAD_CLASS = ("threading", "Thread")
"""A thread must be refused explicitly: it consists of locks, which can be pickled here."""

IDENTIFIER = re.compile(r"[^\W\d]\w*")

_HEAD = struct.Struct(">8sI")

_Cached = type(lru_cache(len))
_LOCKS: dict[type, Callable[[], object]] = {
    type(make()): make for make in (_thread.allocate_lock, _thread.RLock)
}
"""The constructor of each type of lock. A lock is per process, so it is unpickled as a new one."""
_Reduce = Callable[[CodeType], tuple[Any, tuple[Any, ...]]]


class BadPack(ValueError):
    """Not a job pack that can be used here. Nothing of it was unpickled."""


class PythonMismatch(BadPack):
    """The pack was made by another Python minor than the one that should run it."""


class Unpicklable(TypeError):
    """One of the job's functions or parameters cannot be sent. The message says which and why."""


class Header(Message, frozen=True, array_like=True):
    """The part of a pack that can be read without unpickling.

    Attributes:
        cloudpickle: The version that pickled the functions.
    """

    spec: JobSpec
    cloudpickle: str


class Payload(Message, frozen=True, array_like=True):
    """The pickles of a pack.

    Attributes:
        functions: A pickled mapping from names to functions and options.
        params: The parameters, pickled separately because every task gets its own copy.
        modules: The program's own modules, of which the pickles may hold parts.
        disco_pack: A Disco job pack, whose worker runs the tasks instead of functions.
    """

    functions: bytes
    params: bytes
    modules: tuple[str, ...] = ()
    disco_pack: bytes = b""


class Pack(NamedTuple):
    """A job pack whose header was read and whose payload was not."""

    spec: JobSpec
    cloudpickle: str
    payload_offset: int


def classic_stages(*, maps: bool, reduces: bool, partitions: int) -> tuple[Stage, ...]:
    """The stages of a job with a map, a reduce, or both."""
    stages = [Stage("map", Grouping.SPLIT)] if maps else []
    if reduces:
        many = maps and partitions > 1
        stages.append(Stage("reduce", Grouping.GROUP_LABEL if many else Grouping.GROUP_ALL))
    return tuple(stages)


def new_spec(
    name: str, stages: tuple[Stage, ...], values: Mapping[str, Any], **fields: Any
) -> JobSpec:
    """The spec of a new job with these checked option values.

    `fields` are further fields of the spec, such as its inputs; a `wire` among them is a minimum.
    """
    derived = {
        "owner": "",
        "inputs": (),
        "partitions": 0,
        **sent_to(Destination.SPEC, values),
        "options": RunOptions(**sent_to(Destination.RUN_OPTIONS, values)),
    }
    wire = max(wire_version(values), fields.pop("wire", 1))
    return JobSpec(name=name, stages=stages, python=PYTHON, wire=wire, **(derived | fields))


def build(spec: JobSpec, functions: Mapping[str, Any]) -> bytes:
    """Pack a job.

    `functions` maps the names of the options that go to workers, `params` among them, to their
    values. The user's own modules are pickled by value. Raises Unpicklable, and BadPack as
    `check_new` does.
    """
    import cloudpickle

    check_new(spec)
    with own_modules_by_value():
        apart = ("params", DISCO_PACK)
        code = {name: value for name, value in functions.items() if name not in apart}
        pickled = _pickle_all(code), _pickle("params", functions.get("params"))
        own = sorted(cloudpickle.list_registry_pickle_by_value())
        named = tuple(name for name in own if _is_named(name, pickled))
        payload = Payload(*pickled, named, functions.get(DISCO_PACK, b""))
    if _is_named(READY_MADE_MODULE, pickled):
        spec = msgspec.structs.replace(spec, wire=max(2, spec.wire))
    header = encode(Header(spec, cloudpickle.__version__))
    return _HEAD.pack(MAGIC[:-1] + bytes([spec.wire]), len(header)) + header + encode(payload)


def _is_named(module: str, pickles: tuple[bytes, ...]) -> bool:
    """Whether a module is named in pickles, other than as a part of a longer word."""
    name = module.encode()
    # A pickled string follows its length, whose last byte may look like a letter.
    whole = re.compile(rb"(?:\x8c.|X.{4}|[^\w.])" + re.escape(name) + rb"(?!\w)", re.DOTALL)
    return any(name in pickled and whole.search(pickled) for pickled in pickles)


def parse(data: bytes, *, python: str | None = PYTHON) -> Pack:
    """Read the header of a pack; the payload follows it, untouched.

    `python` is the minor that shall run it; None accepts any, for nodes that only pass it on.
    Raises BadPack, and PythonMismatch naming both minors.
    """
    if len(data) < _HEAD.size:
        raise BadPack(_explain_start(data))
    magic, size = _HEAD.unpack_from(data)
    if magic[:-1] != MAGIC[:-1] or not 1 <= magic[-1] <= WIRE:
        raise BadPack(_explain_start(data))
    if size > HEADER_BYTES_MAX:
        raise BadPack(f"the job pack's header claims {size} bytes; the limit is {HEADER_BYTES_MAX}")
    offset = _HEAD.size + size
    if len(data) <= offset:
        raise BadPack(
            f"the job pack is truncated: {len(data)} bytes, but the header alone takes {offset}"
        )
    header = _header(data[_HEAD.size : offset])
    if NAME.fullmatch(header.spec.name) is None:
        raise BadPack(
            f"invalid job name {header.spec.name!r:.300}: use 1-256 characters from A-Z "
            "a-z 0-9 _ - @ :"
        )
    if python is not None and header.spec.python != python:
        raise PythonMismatch(
            f"job {header.spec.name} was created with Python {header.spec.python}, but "
            f"this node runs Python {python}: functions cannot move between minor "
            f"versions. Submit it with Python {python}, or run nodes with Python "
            f"{header.spec.python}"
        )
    return Pack(header.spec, header.cloudpickle, offset)


def header_end(data: bytes) -> int:
    """Where the header of a pack ends, given its beginning."""
    return _HEAD.size + (_HEAD.unpack_from(data)[1] if len(data) >= _HEAD.size else 0)


def check_new(spec: JobSpec) -> None:
    """Raises BadPack for a spec that a new job must not have; every submission is checked here.

    Jobs that earlier releases have accepted are not checked, so that they can still be read.
    """
    check_no_tokens(spec.inputs)
    try:
        limits.check_stages([stage.name for stage in spec.stages])
        limits.check_partitions(spec.partitions)
        limits.check_label(max(map(abs, spec.labels), default=0))
    except limits.OverLimit as error:
        raise BadPack(str(error)) from None
    if len(spec.owner) > OWNER_CHARACTERS_MAX or not spec.owner.isprintable():
        raise BadPack(
            f"invalid job owner {spec.owner[:60]!r}: use at most {OWNER_CHARACTERS_MAX} "
            "printable characters"
        )


def check_no_tokens(inputs: Iterable[Iterable[str]]) -> None:
    """Raises BadPack if an input has a tag's token, since every user can read a job's pack."""
    for urls in inputs:
        for url in urls:
            tag, token = split_token(url)
            if token is not None:
                raise BadPack(
                    f"the input {tag:.300} has a token, which every user could read in the job "
                    "pack: read the tag with its token, and name its URLs as inputs"
                )


def repacked(data: bytes, pack: Pack, spec: JobSpec) -> bytes:
    """A pack with the same functions and parameters, and another spec."""
    header = encode(Header(spec, pack.cloudpickle))
    return _HEAD.pack(data[: len(MAGIC)], len(header)) + header + data[pack.payload_offset :]


async def read_spec(pack: bytes) -> JobSpec:
    """The checked spec of a new job. Raises BadPack."""

    def read() -> JobSpec:
        spec = parse(pack).spec
        check_new(spec)
        if header_end(pack) > limits.SPEC_BYTES_MAX:
            raise BadPack(
                f"the job's inputs and names take more than {limits.SPEC_BYTES_MAX >> 20} MiB: "
                "use shorter names, or put the inputs into a tag"
            )
        return spec

    if len(pack) <= PLAIN_HEADER_BYTES:
        return read()
    import asyncio  # not for clients

    return await asyncio.get_running_loop().run_in_executor(None, read)


def _header(data: bytes) -> Header:
    source = _CountingReader(data)
    try:
        return decode(
            data if len(data) <= PLAIN_HEADER_BYTES else cast("IO[bytes]", source), Header
        )
    except BadMessage as error:
        if source.left < 0:
            reason = f"it lists more than {INPUTS_MAX} inputs"
            raise BadPack(f"the job pack's header is invalid: {reason}") from None
        raise BadPack(f"the job pack's header is damaged: {error}") from None


class _CountingReader:
    """Reads a header, and ends early after `ITEMS_MAX` reads: a few bytes can decode to a gigabyte.

    Since it is Python code, other threads can run between its reads.
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0
        self.left = ITEMS_MAX

    def read(self, size: int) -> bytes:
        self.left -= 1
        start, self._at = self._at, self._at + size
        return self._data[start : self._at] if self.left >= 0 else b""

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        """False, so that the decoder does not read ahead and every item is counted."""
        return False


def payload(data: bytes, pack: Pack) -> Payload:
    """The payload of a parsed pack, still pickled. Raises BadPack if it is truncated."""
    try:
        return decode(data[pack.payload_offset :], Payload)
    except BadMessage as error:
        raise BadPack(f"the job pack is truncated or damaged: {error}") from None


def _explain_start(data: bytes) -> str:
    if data[:7] == MAGIC[:7] and len(data) > 7 and not 1 <= data[7] <= WIRE:
        return (
            f"unsupported job pack version {data[7]}; this node supports versions up to "
            f"{WIRE}: upgrade it, or submit the job to a newer node"
        )
    if data and data.startswith(MAGIC[: len(data)]):
        return "the job pack is truncated: its header is incomplete"
    return "not a job pack"


def _pickle_all(functions: Mapping[str, object]) -> bytes:
    try:
        seen: list[object] = []
        code = _dumps(dict(functions), seen)
    except Exception:
        for name, function in _named_functions(functions):
            _pickle(name, function)
        raise  # Each can be pickled alone, but not all together. This is rare.
    hinted: list[object] = []
    required: Any = functions.get("required_modules", ())
    while missing := [
        one
        for one in (*_hinted(seen), *map(_WholeModule, imported_modules(seen, required)))
        if one not in seen and one not in hinted
    ]:
        hinted += missing
        try:
            # Modules come first, because unpickling `surroundings` needs them.
            code = _dumps({HINTED: hinted, **functions}, seen)
        except Exception:
            break  # the job may run without these extras
    return code


class _WholeModule:
    """Pickles a module of the program with all its variables that can be pickled."""

    def __init__(self, module: ModuleType) -> None:
        self._module = module

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _WholeModule) and self._module is other._module

    def __hash__(self) -> int:
        return hash(self._module)

    def __reduce__(self) -> tuple[Any, tuple[str, dict[str, Any]]]:
        from cloudpickle.cloudpickle import dynamic_subimport

        variables = {
            name: value
            for name, value in vars(self._module).items()
            if not (name.startswith("__") or isinstance(value, ModuleType)) and _is_picklable(value)
        }
        return dynamic_subimport, (self._module.__name__, variables)


def _is_picklable(value: object) -> bool:
    try:
        return bool(_dumps(value))
    except Exception:
        return False


def _named_functions(functions: Mapping[str, object], prefix: str = "") -> Iterator[Any]:
    """The functions of a job, also those of a pipeline's stages, with their display names."""
    for name, value in functions.items():
        if isinstance(value, Mapping):
            yield from _named_functions(value, "" if name == STAGES else f"{prefix}{name}.")
        else:
            yield prefix + name, value


def _hinted(definitions: Iterable[object]) -> Iterator[object]:
    """The program's classes that are named in string type hints, where no code uses them."""
    import cloudpickle

    own = {"__main__", *cloudpickle.list_registry_pickle_by_value()} & sys.modules.keys()
    for one in definitions:
        module = getattr(one, "__module__", "")
        if module not in own:
            continue
        try:
            hints = [hint for hint in one.__annotations__.values() if isinstance(hint, str)]
        except Exception:  # noqa: S112 - since Python 3.14 they are evaluated, which may fail
            continue
        known = vars(sys.modules[module])
        for name in dict.fromkeys(IDENTIFIER.findall(" ".join(hints))):
            kind = known.get(name)
            if isinstance(kind, type) and kind.__module__ in own:
                yield kind


def _pickle(name: str, value: object) -> bytes:
    try:
        return _dumps(value)
    except Exception as error:
        raise Unpicklable(_explain(name, value, error)) from error


def _dumps(value: object, seen: list[object] | None = None) -> bytes:
    """Pickle; `seen` gets the functions and classes in it."""
    import cloudpickle  # only clients that submit need it

    known = cloudpickle.CloudPickler.dispatch_table
    ours: dict[type, Callable[[Any], Any]] = {
        CodeType: partial(_with_file_name, known[CodeType]),
        _Cached: partial(_with_cache, (*cloudpickle.list_registry_pickle_by_value(), "__main__")),
        **{kind: partial(_new_lock, make) for kind, make in _LOCKS.items()},
    }

    class ProgramPickler(cloudpickle.CloudPickler):  # type: ignore[misc]  # it has no types
        dispatch_table: ClassVar[Any] = ChainMap(ours, known)

        def reducer_override(self, value: Any) -> Any:
            if isinstance(value, _thread._local):  # noqa: SLF001 - threading names it
                return type(value), ()
            if _is_thread(value):
                raise TypeError(f"{value} cannot leave this process")
            if seen is not None and isinstance(value, type | FunctionType):
                seen.append(value)
            return super().reducer_override(value)

    buffer = io.BytesIO()
    ProgramPickler(buffer).dump(value)
    return buffer.getvalue()


def _is_thread(value: object) -> bool:
    """Whether a value is a thread, without importing `threading`."""
    return any((kind.__module__, kind.__name__) == THREAD_CLASS for kind in type(value).__mro__)


def _new_lock(make: Callable[[], object], _: object) -> tuple[Any, tuple[()]]:
    return make, ()


def _with_file_name(reduce: _Reduce, code: CodeType) -> tuple[Any, tuple[Any, ...]]:
    """Reduce a code object as cloudpickle does, but keep its file name for tracebacks."""
    rebuild, arguments = reduce(code)
    named = [code.co_filename if _is_placeholder_file_name(part) else part for part in arguments]
    return rebuild, tuple(named)


def _with_cache(by_value: tuple[str, ...], function: Any) -> str | tuple[Any, tuple[Any, ...]]:
    """Reduce an `lru_cache` function; cloudpickle would send a name that nodes may lack."""
    module, name = function.__module__, getattr(function, "__qualname__", "")
    is_own = f"{module}.".startswith(tuple(f"{own}." for own in by_value))
    try:
        # A cache around a library's function has that function's name, but is another object.
        is_named = not is_own and attrgetter(name)(sys.modules.get(module)) is function
    except AttributeError:
        is_named = False
    return name if is_named else (_cached, (function.__wrapped__, function.cache_parameters()))


def _cached(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return lru_cache(**parameters)(function)


def _is_placeholder_file_name(part: object) -> bool:
    return isinstance(part, str) and part == "<dynamic-code>"


def _explain(name: str, value: object, error: Exception) -> str:
    culprit = _culprit(value)
    what = "the job's params" if name == "params" else f"the job's {name} function"
    through = f" through its {culprit}" if culprit else ""
    return (
        f"{what} cannot be sent to the nodes{through}: {error}. Open files, sockets, "
        "threads and connections cannot leave this machine: create them inside the "
        "function"
    )


def _culprit(function: object) -> str:
    """Describes the closure or global variable of a function that cannot be pickled."""
    code = getattr(function, "__code__", None)
    if code is None:
        return ""
    variables = getattr(function, "__globals__", {})
    cells = zip(code.co_freevars, getattr(function, "__closure__", None) or (), strict=True)
    candidates = [(f"closure variable {name!r}", _contents(cell)) for name, cell in cells]
    named = [name for name in code.co_names if name in variables]
    candidates += [(f"global {name!r}", variables[name]) for name in named]
    for label, candidate in candidates:
        try:
            _dumps(candidate)
        except Exception as error:
            return f"{label} ({type(error).__name__})"
    return ""


def _contents(cell: CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        return None  # not assigned yet
