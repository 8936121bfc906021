"""`JobPack`: the file in which a job was submitted to Disco's master."""

import json
import struct
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Any, BinaryIO, Self

from peerdisco.client.cluster import Cluster
from peerdisco.disco import JOBPACK_VERSION2
from peerdisco.disco.comm import get_control
from peerdisco.disco.error import DiscoError

HEADER = struct.Struct("!HHIIII")
HEADER_BYTES = 128
MAGIC = 0xD5C0
REFERENCE = b"peerdisco job "
"""Prefix of the `jobdata` of a pack that refers to a job in the cluster; the name follows."""


class JobPack:
    """A job in the format in which it was submitted to Disco's master.

    Attributes:
        version: 1 for a map and a reduce, 2 for a pipeline.
        jobdict: The description of the job for the master.
        jobenvs: Environment variables of the worker.
        jobhome: A zip archive with the worker.
        jobdata: Opaque data for the worker.
    """

    HEADER_SIZE = HEADER_BYTES

    def __init__(
        self,
        version: int,
        jobdict: dict[str, Any],
        jobenvs: dict[str, str],
        jobhome: bytes,
        jobdata: bytes,
    ) -> None:
        self.version = version
        self.jobdict = jobdict
        self.jobenvs = jobenvs
        self.jobhome = jobhome
        self.jobdata = jobdata

    @classmethod
    def header(cls, offsets: Iterable[int], magic: int = MAGIC, version: int = 1) -> bytes:
        """Build the binary header of a job pack from the offsets of its four sections."""
        return HEADER.pack(magic, version, *offsets).ljust(HEADER_BYTES, b"\0")

    def contents(self, offset: int = HEADER_BYTES) -> Iterator[tuple[int, bytes]]:
        """Yield `(offset, bytes)` for each of the job pack's four sections."""
        json_sections = (json.dumps(section).encode() for section in (self.jobdict, self.jobenvs))
        for part in (*json_sections, self.jobhome, self.jobdata):
            yield offset, part
            offset += len(part)

    def dumps(self) -> bytes:
        """Serialize the job pack to bytes."""
        offsets, parts = zip(*self.contents(), strict=True)
        return self.header(offsets, version=self.version) + b"".join(parts)

    @classmethod
    def offsets(cls, jobfile: BinaryIO) -> list[int]:
        """Read the section offsets from a job pack file.

        Raises DiscoError for an invalid header.
        """
        return _header(jobfile.read())[1]

    @classmethod
    def load(cls, jobfile: BinaryIO) -> Self:
        """Read a job pack from a binary file. Raises DiscoError for an invalid header."""
        data = jobfile.read()
        version, offsets = _header(data)
        described, envs, home, rest = (
            data[begin:end] for begin, end in pairwise([*offsets, len(data)])
        )
        return cls(version, json.loads(described), json.loads(envs), home, rest)


def reference_pack(cluster: Cluster, name: str) -> JobPack:
    """Return a `JobPack` that describes an existing job and refers to it by name."""
    from peerdisco.jobpack import parse  # imported late, since it loads cloudpickle

    job = get_control(cluster, "jobinfo", name=name)
    spec = parse(cluster.job_pack(name)).spec
    stages = [[stage.name, stage.grouping.value, stage.concurrent] for stage in spec.stages]
    prefix = name.partition("@")[0]
    jobdict = {
        "prefix": prefix,
        "pipeline": stages,
        **{key: job[key] for key in ("owner", "worker", "inputs")},
        "scheduler": {"max_cores": spec.options.max_cores} if spec.options.max_cores else {},
        "save_results": spec.save_results,
    }
    names = {stage.name for stage in spec.stages}
    if names <= {"map", "reduce"}:
        jobdict |= {f"{stage}?": stage in names for stage in ("map", "reduce")}
        jobdict |= {"input": job["inputs"], "nr_reduces": spec.partitions or 1}
    return JobPack(JOBPACK_VERSION2, jobdict, {}, b"", REFERENCE + name.encode())


def referred_job(data: bytes) -> str:
    """Return the job name that a `reference_pack` contains, or "" for any other data."""
    try:
        jobdata = data[_header(data)[1][-1] :]
    except DiscoError:  # not a pack; the node will report why
        return ""
    return jobdata.removeprefix(REFERENCE).decode() if jobdata.startswith(REFERENCE) else ""


def _header(data: bytes) -> tuple[int, list[int]]:
    """Parse a job pack's header into its version and section offsets. Raises DiscoError."""
    if len(data) < HEADER_BYTES:
        raise DiscoError("invalid header")
    magic, version, *offsets = HEADER.unpack_from(data)
    places = [*offsets, len(data)]
    if magic != MAGIC or offsets[0] != HEADER_BYTES or sorted(places) != places:
        raise DiscoError("invalid header")
    return version, offsets
