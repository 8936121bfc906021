"""Summarizes a job, so that it can be recognized when a restarted program submits it again.

The summary consists of named parts.

Job packs cannot be compared directly, because pickles contain paths and random IDs. The parts use
the same fingerprints as the cache.
"""

import datetime as dt
import functools
import hashlib
import os
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path, PurePath
from typing import Any
from zipfile import BadZipFile, ZipFile

from msgspec.structs import astuple, fields, replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.items.item_keys import ItemKeys
from peerdisco.client.jobs.inputs import Location, find_inputs
from peerdisco.client.jobs.output import is_external
from peerdisco.client.jobs.planning import JobPlan
from peerdisco.client.jobs.recipes import find_spare_attributes
from peerdisco.client.opening import read_blob
from peerdisco.client.steps.constants import ITEMS, PartsWithConstants
from peerdisco.client.steps.current import Parts, current_attempt
from peerdisco.client.steps.tag_requests import identify_entry, summarize
from peerdisco.client.transport.forking import PICKLING
from peerdisco.items.blocks import BlockMaker
from peerdisco.messages import Block
from peerdisco.program.fingerprint import Fingerprint, Spare, Unkeyable
from peerdisco.program.modules import own_modules_by_value
from peerdisco.program.value_hash import encoded
from peerdisco.spec.job_options import DISCO_PACK
from peerdisco.spec.messages.stage_messages import StageSpec
from peerdisco_common.plural import plural

PREVIEW_ITEMS_MAX = 8
PREVIEW_DEPTH_MAX = 3
FIELDS_MAX = 50
STAGE_FIELDS_ALWAYS_SHOWN = 20
"""Later fields are described only if they are set, so that adding a field changes no journal."""
_COMPARED_SEPARATELY = frozenset({"input", "inputs", "pipeline", "sql_inputs", "text_inputs"})
_NOT_COMPARED = _COMPARED_SEPARATELY | {"is_small", "output_guard", "scratch_files"}
_SCALARS = (type(None), int, float, str, dt.date, dt.time, dt.timedelta)


def describe_job(cluster: Cluster, plan: JobPlan) -> Parts:
    """Summarize a job's functions, options and inputs, to recognize the job after a restart.

    The job may be a MapReduce job, a pipeline or a query. Raises BadJob and BadInput.
    """
    values = _compared(plan.values | plan.functions)
    if "by_input" in values:
        values["by_input"] = {name: _compared(own) for name, own in values["by_input"].items()}
    if DISCO_PACK in values:
        values[DISCO_PACK] = _unzip_worker(values[DISCO_PACK])
    if "surroundings" in values:  # A Disco job sends the module search path of its machine.
        modules, environment = values["surroundings"].__reduce__()[1]
        values["surroundings"] = modules, {**environment, "PYTHONPATH": ""}
    if change := values.get("output_change"):  # These counts serve only the table's history.
        values["output_change"] = replace(change, new_rows=None, replaced_rows=None)
    values["pipeline"] = list(map(_describe_stage, plan.stages))
    parts = describe_values(values, find_spare_attributes(plan))
    for name, input_plan in (plan.by_input or {"": plan}).items():
        given: Any = input_plan.values.get("input")
        if isinstance(given, Iterator):
            given = input_plan.values["input"] = list(given)
        found = find_inputs(cluster, given, input_plan.values.get("schemes", ()))
        parts[f"input {name}".strip()] = summarize(", ".join(map(_identify_input, found)))
    return PartsWithConstants(parts, _without_env(values))


def _compared(values: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if name not in _NOT_COMPARED}


def _describe_stage(stage: StageSpec) -> str:
    """Return a text for a stage that stays the same if a run restarts on a later release."""
    # The texts of a stage may mention temporary files.
    stage = replace(stage, description="", subject="", decisions=(), plan=())
    shown = (
        f"{field.name}={value!r}"
        for position, (field, value) in enumerate(zip(fields(stage), astuple(stage), strict=True))
        if position < STAGE_FIELDS_ALWAYS_SHOWN or value != field.default
    )
    return f"StageSpec({', '.join(shown)})"


def describe_map(
    cluster: Cluster,
    values: Mapping[str, Any],
    maker: BlockMaker,
    blocks: Sequence[Block],
    sequences: Sequence[object],
) -> Parts:
    """Summarize a map's function, options and items, to recognize the map after a restart.

    `values` contains the function and the options, and `sequences` the map's iterables, which are
    not iterated again unless they are lists or tuples. Raises BadJob.
    """
    item_keys = ItemKeys(functools.partial(read_blob, cluster))
    digest = hashlib.sha256()
    for block in blocks:
        data = block.data or read_blob(cluster, block.url)
        keys = item_keys.of_block(data, maker.setup)
        # If an item has no key, only identical pickles prove that it is unchanged.
        digest.update(data if None in keys else b"".join(filter(None, keys)))
    items = summarize(plural(maker.count, "item"), digest.digest())
    parts = {**describe_values(values), "items": items}
    return PartsWithConstants(
        parts, {**_without_env(values), ITEMS: sequences[0] if len(sequences) == 1 else sequences}
    )


def _without_env(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return a job's options without its environment variables, which messages must not show."""
    return {name: value for name, value in values.items() if name not in ("env", "surroundings")}


def describe_disco_pack(data: bytes) -> Parts:
    """Summarize a ready-made job pack in Disco's format, to recognize it after a restart."""
    from peerdisco.foreign.packs import parse_disco

    try:
        contents = repr((parse_disco(data)._replace(home=b""), _unzip_worker(data))).encode()
    except ValueError, BadZipFile:  # The cluster says what is wrong with the pack.
        contents = data
    return {"the ready-made job pack": f"hash {hashlib.sha256(contents).hexdigest():.20}"}


def describe_values(values: Mapping[str, Any], spare: Spare | None = None) -> dict[str, str]:
    """Return a short preview and a hash of each value, keyed by the value's name.

    The fields of `params` and scalar global variables have their own entries. Raises BadJob if a
    value cannot be pickled.
    """
    parts = {}
    with PICKLING, own_modules_by_value():
        for name, value in values.items():
            try:
                fingerprint = fingerprint_in_run(value, spare=spare)
            except Unkeyable as error:
                raise BadJob(
                    f"cannot pickle the job's {name}: {error}. Create such an object inside the "
                    "function"
                ) from error.__cause__
            parts[name] = summarize("" if name == "env" else _preview(value), fingerprint.digest)
            # The fingerprint covers fields and globals too. They are separate parts so that an
            # error shows only those that differ, because the others may be confidential.
            fields = vars(value) if type(value).__name__ == "Params" else value
            if name == "params" and isinstance(fields, dict):
                for key, field in islice(fields.items(), FIELDS_MAX):
                    parts[f"params[{summarize(_preview(key))}]"] = summarize(_preview(field))
            for variable, content in fingerprint.globals.items():
                if isinstance(content, _SCALARS):
                    parts[f"the global {variable}"] = summarize(_preview(content))
    return parts


def fingerprint_in_run(value: object, **options: Any) -> Fingerprint:
    """Return a `Fingerprint` of a value that stays the same when the run is restarted.

    Raises Unkeyable if the value cannot be hashed.
    """
    fingerprint = Fingerprint(value, sought=[os.fsencode(_folder())], **options)
    return _RelocatedFingerprint(value, **options) if fingerprint.found else fingerprint


class _RelocatedFingerprint(Fingerprint):
    """A fingerprint that ignores the path of the program's temporary folder.

    That path differs in each attempt, and is part of `__file__`.
    """

    def _atom(self, value: object) -> bytes | None:
        if isinstance(value, PurePath):
            return encoded(("path", _relocate(str(value))))
        return super()._atom(_relocate(value) if type(value) is str else value)

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        return iter(items)  # Every string must pass through `_atom`.


def _relocate(text: str) -> str:
    return text.replace(_folder(), "<the run's folder>")


@functools.cache
def _folder() -> str:
    attempt = current_attempt()
    assert attempt is not None
    return attempt.folder


def _preview(value: Any, depth: int = PREVIEW_DEPTH_MAX) -> str:
    """Return a short `repr` of a value, without memory addresses, which vary by process."""
    if isinstance(value, _SCALARS):
        return repr(_relocate(value)) if type(value) is str else str(value)
    if depth and isinstance(value, list | tuple):
        items = (_preview(item, depth - 1) for item in value[:PREVIEW_ITEMS_MAX])
        return f"[{', '.join(items)}]"
    return str(getattr(value, "__qualname__", type(value).__qualname__))


def _identify_input(location: Location) -> str:
    if not isinstance(location, Path):
        return identify_entry(location)
    if is_external(location):
        return str(location)  # A table's part never changes, but the run may have removed it.
    if not location.is_file():
        raise BadJob(
            f"{location} is not a regular file, so a restarted run cannot check whether it has "
            "changed. Save it to a file first"
        )
    with location.open("rb") as file:
        return f"a file with the hash {hashlib.file_digest(file, 'sha256').hexdigest()[:32]}"


def _unzip_worker(data: bytes) -> object:
    """Return the contents of a Disco job pack without the timestamps of its ZIP archive."""
    from io import BytesIO

    from peerdisco.foreign.packs import parse_disco

    pack = parse_disco(data)
    with ZipFile(BytesIO(pack.home)) as home:
        files = {name: home.read(name) for name in sorted(home.namelist())}
    return pack.worker, sorted(pack.environment.items()), files
