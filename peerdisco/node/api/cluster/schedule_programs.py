"""Stores, checks and describes the programs of schedules, for the routes in `schedules.py`."""

from collections.abc import Callable, Iterator
from contextlib import suppress

from peerdisco import jobpack
from peerdisco.messages import GPU, JobSpec
from peerdisco.node.api.masking import mask_credentials
from peerdisco.node.coordination.ports import Ports
from peerdisco.spec.variables import MissingSecret
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import BadRequest
from peerdisco_common.urls import SCHEDULE_TAG, blob_id, blob_url
from peerdisco_dht import StorageError

TAG_SUFFIX_BYTES = 6
DESCRIBED_PACKS_MAX = 256


class SchedulePrograms:
    """Stores and reads the serialized jobs that schedules run. Methods may raise StorageError."""

    def __init__(self, ports: Ports, entropy: Callable[[int], bytes]) -> None:
        self._ports = ports
        self._entropy = entropy
        self._options: BoundedDict[str, dict[str, str]] = BoundedDict(DESCRIBED_PACKS_MAX)

    async def check(self, pack: str, *, is_paused: bool) -> JobSpec:
        """Check that a schedule can run the serialized job `pack`, and return its specification.

        Raises BadRequest if the job cannot be run.
        """
        data = await self._ports.blobs.read(pack, limit_bytes=jobpack.PACK_BYTES_MAX)
        try:
            spec = await self._read_spec(data, is_paused=is_paused)
            # A restored schedule is paused, and backups do not contain its secrets.
            if self._ports.admit is not None and not is_paused:
                await self._ports.admit(spec)
        except (ValueError, MissingSecret) as error:
            raise BadRequest(str(error)) from None
        if spec.run is None:
            raise BadRequest(
                "a schedule needs the job pack of a run, but this pack belongs to another kind of "
                "job"
            )
        return spec

    async def _read_spec(self, data: bytes, *, is_paused: bool) -> JobSpec:
        try:
            return await self._ports.read_spec(data)
        except jobpack.RetiredPython:
            spec = jobpack.without_retired_interpreter(jobpack.parse(data, python=None).spec)
            # A schedule must be restored before its packages can be resolved again.
            if spec.environment and not is_paused:
                raise
            return spec

    async def store(self, schedule: str, pack: str, spec: JobSpec) -> str:
        """Store a schedule's serialized job and Python wheels in a new tag.

        Returns the name of the tag.
        """
        tag = f"{SCHEDULE_TAG}{schedule}:{self._entropy(TAG_SUFFIX_BYTES).hex()}"
        wheels = spec.environment.wheels if spec.environment else ()
        entries = [(blob_url(pack),), *((wheel.url,) for wheel in wheels)]
        await self._ports.tags.replace(tag, entries)
        return tag

    async def find_pack(self, tag: str) -> str:
        """Return the blob ID of the serialized job in a tag that stores a schedule's program."""
        return blob_id((await self._ports.tags.get(tag)).urls[0][0])

    async def list_options(self, pack: str) -> dict[str, str]:
        """Return the options of a serialized job, for display.

        The result is empty if the job cannot be read.
        """
        if pack not in self._options:
            with suppress(StorageError, ValueError):
                data = await self._ports.blobs.read(pack, limit_bytes=jobpack.PACK_BYTES_MAX)
                self._options[pack] = dict(_list_run_options(jobpack.parse(data, python=None).spec))
        return self._options.get(pack) or {}


def _list_run_options(spec: JobSpec) -> Iterator[tuple[str, str]]:
    """Yield the command-line options of a scheduled program, as (name, value) pairs.

    For `env`, only the names of the variables are included, and not their values.
    """
    options = spec.options
    secrets = (
        name if name == variable else f"{variable}={name}" for variable, name in options.secrets
    )
    locked = spec.environment.lock.splitlines() if spec.environment else ()
    described = {
        # A pack of 0.6.0 has no `sources`, but its lock still names the packages.
        "packages": ",".join(line.partition(" ")[0] for line in locked if line[:1].isalnum()),
        **dict(spec.run.sources if spec.run else ()),
        "secrets": ",".join(secrets),
        "env": ",".join(name for name, _ in options.env),
        "cpus": str(options.cpus or ""),
        "memory": _format_memory(options.memory_bytes) if options.memory_bytes else "",
        "gpus": f"{options.gpus / GPU:g}" if options.gpus else "",
        "labels": ",".join(options.labels),
        "priority": str(options.priority or ""),
        "timeout": f"{options.timeout_s:.15g}" if options.timeout_s else "",
        "retries": "" if options.retries is None else str(options.retries),
    }
    return ((name, mask_credentials(value)) for name, value in described.items() if value)


def _format_memory(size: int) -> str:
    for unit, unit_bytes in (("G", 1 << 30), ("M", 1 << 20)):
        if size % unit_bytes == 0:
            return f"{size // unit_bytes}{unit}"
    return str(size)
