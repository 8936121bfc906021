"""Parses and builds Disco's job packs (versions 1 and 2), which any client can submit.

Pure: it does no I/O and reads no clock.

    0   d5c0, version (2 bytes), offsets of job dict, environment, home and data (4 bytes each)
    128 the job dict and the environment as JSON, a zip of the worker's directory, anything else

Numbers are big endian. Error messages are Disco's, since its clients show them.
"""

import struct
from collections.abc import Mapping
from io import BytesIO
from itertools import accumulate
from typing import Any, NamedTuple
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

import msgspec

from peerdisco.messages import INPUTS_MAX
from peerdisco.spec.limits import STAGES_MAX, ZIP_ENTRIES_MAX
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec

MAGIC = 0xD5C0
VERSIONS = (1, 2)
DICT_OFFSET = 128
ITEMS_MAX = 20 * INPUTS_MAX
"""The maximum number of `[` and `,` in a job dict, which limits the decoded objects."""
CORES_UNLIMITED = 1 << 31
"""The `max_cores` value that Disco's clients send to mean no limit."""
_ZIP64_END_BYTES = 76
"""Size of the Zip64 records between a zip's directory and its usual end record."""
_HEADER = struct.Struct(">HHIIII")


class BadDiscoPack(ValueError):
    """The data is not a job pack that can run."""


class PackInput(NamedTuple):
    """An input of a job: the URLs of its replicas, under a label."""

    label: int
    urls: tuple[str, ...]


class DiscoPack(NamedTuple):
    """A parsed job pack.

    Attributes:
        prefix: The start of the job's name.
        worker: The path of the program in `home`.
        home: A zip archive of the worker's directory.
        max_cores: Maximum number of tasks at a time; 0 for no limit.
    """

    prefix: str
    owner: str
    worker: str
    stages: tuple[StageSpec, ...]
    inputs: tuple[PackInput, ...]
    save_results: bool
    environment: dict[str, str]
    home: bytes
    max_cores: int = 0


def build_disco(
    jobdict: Mapping[str, object], files: Mapping[str, bytes], environment: Mapping[str, str]
) -> bytes:
    """Build a pack of version 2; the keys of `files` are paths in the worker's directory."""
    home = BytesIO()
    with ZipFile(home, "w", ZIP_DEFLATED) as archive:
        for name, content in files.items():
            entry = ZipInfo(name)
            entry.external_attr = 0o755 << 16
            archive.writestr(entry, content, ZIP_DEFLATED)
    parts = (msgspec.json.encode(jobdict), msgspec.json.encode(environment), home.getvalue())
    offsets = accumulate(map(len, parts), initial=DICT_OFFSET)
    return _HEADER.pack(MAGIC, 2, *offsets).ljust(DICT_OFFSET, b"\0") + b"".join(parts)


def is_disco_pack(data: bytes) -> bool:
    """Return True if `data` starts with the magic number of Disco's job packs."""
    return data[:2] == MAGIC.to_bytes(2, "big")


def parse_disco(data: bytes) -> DiscoPack:
    """Parse and validate a job pack in Disco's format. Raises BadDiscoPack."""
    if len(data) < DICT_OFFSET:
        raise BadDiscoPack("invalid header")
    magic, version, start, environment, home, rest = _HEADER.unpack_from(data)
    has_valid_offsets = start == DICT_OFFSET and start < environment <= home <= rest <= len(data)
    if magic != MAGIC or not has_valid_offsets:
        raise BadDiscoPack("invalid header")
    if version not in VERSIONS:
        raise BadDiscoPack(f"unsupported version '{version}'")
    job = _JobDict(_json(data[start:environment], "jobdict", dict[str, Any]))
    prefix = job.text("prefix")
    if not prefix or "/" in prefix or "." in prefix:
        raise BadDiscoPack("invalid prefix")
    read = _parse_version_1 if version == 1 else _parse_version_2
    stages, inputs = read(job)
    save_results = job.get("save_results", default=False)
    if not isinstance(save_results, bool):
        raise BadDiscoPack("invalid_job_save_results")
    if not str(job.get("save_info", default="ddfs")).startswith("ddfs"):
        raise BadDiscoPack("invalid_job_save_info: results can only be saved in DDFS here")
    if _zip_entries(data[home:rest]) > ZIP_ENTRIES_MAX:
        raise BadDiscoPack(
            f"invalid payload: the job home can have at most {ZIP_ENTRIES_MAX} files and "
            "directories: put them into an archive that the worker unpacks"
        )
    return DiscoPack(
        prefix=prefix,
        owner=job.text("owner"),
        worker=job.text("worker"),
        stages=stages,
        inputs=inputs,
        save_results=save_results,
        environment=_variables(data[environment:home]),
        home=data[home:rest],
        max_cores=_max_cores(job),
    )


def _zip_entries(home: bytes) -> int:
    """Return an upper bound on the number of entries in a zip archive.

    This avoids `ZipFile`, which creates an object for each entry. The entries in the archive's
    directory are counted, because readers ignore the declared number.
    """
    end = home.rfind(b"PK\5\6")
    size = home[end + 12 : end + 16]
    if home[end - _ZIP64_END_BYTES :].startswith(b"PK\6\6"):
        end -= _ZIP64_END_BYTES
        size = home[end + 40 : end + 48]
    return home.count(b"PK\1\2", max(0, end - int.from_bytes(size, "little")))


def _variables(data: bytes) -> dict[str, str]:
    variables: dict[str, str] = _json(data or b"{}", "jobenvs", dict[str, str])
    for name, value in variables.items():
        if "=" in name or "\0" in name + value:
            raise BadDiscoPack(
                f"invalid payload: jobenvs: {name!r:.100} has = in its name, or a null character"
            )
    return variables


def _max_cores(job: _JobDict) -> int:
    """Read `max_cores`, the only key of `scheduler` that had an effect in Disco."""
    match job.get("scheduler", default={}):
        case {"max_cores": int(limit)} if 0 < limit < CORES_UNLIMITED:
            return int(limit)
    return 0


class _JobDict:
    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values

    def get(self, key: str, *, default: Any = None) -> Any:
        if key not in self._values and default is None:
            raise BadDiscoPack(f"jobpack missing key '{key}'")
        return self._values.get(key, default)

    def text(self, key: str) -> str:
        value = self.get(key)
        if not isinstance(value, str):
            raise BadDiscoPack(f"invalid payload: {key} must be a string")
        return value


def _json(data: bytes, what: str, kind: Any) -> Any:
    if data.count(b",") + data.count(b"[") > ITEMS_MAX:
        raise BadDiscoPack(f"invalid payload: {what}: more than {ITEMS_MAX} lists and commas")
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadDiscoPack(f"invalid payload: {what}: {error}") from None


type _StagesAndInputs = tuple[tuple[StageSpec, ...], tuple[PackInput, ...]]


def _parse_version_1(job: _JobDict) -> _StagesAndInputs:
    """Return the stages and inputs of a version 1 pack: map, reduce and their shuffles."""
    try:
        reduces = int(job.get("nr_reduces"))
    except TypeError, ValueError:
        raise BadDiscoPack("invalid payload: nr_reduces must be a number") from None
    maps, reduce = (job.get(key, default=False) for key in ("map?", "reduce?"))
    stages = []
    if maps:
        stages += [StageSpec("map", Grouping.SPLIT), StageSpec("map_shuffle", Grouping.GROUP_NODE)]
    if reduce:
        grouping = Grouping.GROUP_ALL if reduces == 1 else Grouping.GROUP_LABEL
        stages.append(StageSpec("reduce", grouping))
        if reduces != 1 and job.get("reduce_shuffle?", default=False):
            stages.append(StageSpec("reduce_shuffle", Grouping.GROUP_NODE))
    return tuple(stages), tuple(PackInput(0, _urls(entry)) for entry in _list(job, "input"))


def _parse_version_2(job: _JobDict) -> _StagesAndInputs:
    stages: dict[str, StageSpec] = {}
    pipeline = job.get("pipeline")
    entries = pipeline if isinstance(pipeline, list) else [pipeline]
    if len(entries) > STAGES_MAX:
        raise BadDiscoPack(f"Invalid job pipeline: a pack can have at most {STAGES_MAX} stages")
    for entry in entries:
        match entry:
            case [str(name), str(grouping), *concurrent] if (
                name and name.isprintable() and len(concurrent) < 2
            ):
                if name in stages:
                    raise BadDiscoPack("repeated_pipeline_stages")
                if grouping not in tuple(Grouping):
                    raise BadDiscoPack(f"invalid grouping '{grouping:.100}'")
                is_concurrent = bool(stages) and any(concurrent)
                stages[name] = StageSpec(name, Grouping(grouping), is_concurrent)
            case _:
                raise BadDiscoPack(f"Invalid job pipeline: {entry!r:.100}")
    inputs = []
    for entry in _list(job, "inputs"):
        match entry:
            case [int(label), int(_), urls] if not isinstance(label, bool):
                inputs.append(PackInput(label, _urls(urls)))
            case str() | [str(), *_]:
                inputs.append(PackInput(0, _urls(entry)))
            case _:
                raise BadDiscoPack("invalid_job_inputs")
    return tuple(stages.values()), tuple(inputs)


def _list(job: _JobDict, key: str) -> list[Any]:
    value = job.get(key)
    if not isinstance(value, list):
        raise BadDiscoPack("invalid_job_inputs")
    if len(value) > INPUTS_MAX:
        raise BadDiscoPack(f"invalid_job_inputs: a pack can name at most {INPUTS_MAX}; use a tag")
    return value


def _urls(entry: Any) -> tuple[str, ...]:
    urls = (entry,) if isinstance(entry, str) else tuple(entry) if isinstance(entry, list) else ()
    if not urls or not all(isinstance(url, str) and url for url in urls):
        raise BadDiscoPack("invalid_job_inputs")
    return urls
