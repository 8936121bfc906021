"""Jobs from clients that cannot make a job pack of functions: this node makes it for them."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from peerdisco import jobpack
from peerdisco.foreign.packs import DiscoPack, PackInput
from peerdisco.functions.commands import Command, command_functions
from peerdisco.messages import JobSpec, RunOptions
from peerdisco_webui.disco_urls import stamp
from peerdisco_webui.errors import BadRequest
from peerdisco_webui.file_names import readable
from peerdisco_webui.http.wire import checked_json

PREFIX_CHARACTERS_MAX = 100
WIRE = 2
"""Nodes of the first release know no commands."""


class CommandJob(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A job of shell commands, as the JSON body of `POST /api/v1/jobs`.

    Attributes:
        map: Gets the lines of an input.
        reduce: Gets what the map writes, sorted by key.
        input: Tags, URLs, or lists of the URLs of replicas.
        name: Prefix of the job's name.
        ok_exit: Exit codes that mean success.
        partitions: How many reduce tasks there are at most.
        files: Contents in base64 by the names that the commands find in their directory.
        owner: For people.
        save_results: Whether the results get the tag `disco:results:<job>`.
    """

    map: str = ""
    reduce: str = ""
    input: tuple[str | tuple[str, ...], ...]
    name: str = "job"
    ok_exit: tuple[int, ...] = (0,)
    partitions: int = 1
    files: dict[str, bytes] = {}
    owner: str = ""
    save_results: bool = False


class Submissions:
    """Makes job packs.

    Args:
        wall_time: Seconds since the epoch.
        entropy: Random bytes, for the names of jobs.
    """

    def __init__(self, wall_time: Callable[[], float], entropy: Callable[[int], bytes]) -> None:
        self._wall_time = wall_time
        self._entropy = entropy

    def pack(self, body: bytes, user: str) -> bytes:
        """The job pack for the body of a submission, which may be one.

        Raises BadRequest and TooLarge.
        """
        if not body.lstrip().startswith(b"{"):
            return body
        return self._command_pack(body, user)

    def disco_job(
        self, pack: DiscoPack, inputs: Sequence[PackInput], options: RunOptions
    ) -> JobSpec:
        """A new job for one of Disco's job packs. Raises BadRequest."""
        if not pack.stages:
            raise BadRequest("Invalid job pipeline: it has no stages")
        return JobSpec(
            name=self.unique_name(pack.prefix),
            owner=pack.owner,
            stages=pack.stages,
            inputs=tuple(readable(one.urls) for one in inputs),
            partitions=0,
            python=jobpack.PYTHON,
            submitted_at=self._wall_time(),
            save_results=pack.save_results,
            wire=WIRE,
            labels=tuple(one.label for one in inputs),
            options=options,
            worker=pack.worker,
        )

    def _command_pack(self, body: bytes, user: str) -> bytes:
        try:
            job = msgspec.json.decode(checked_json(body), type=CommandJob)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise BadRequest(f"invalid job: {error}") from None
        if not (job.map or job.reduce):
            raise BadRequest("invalid job: it needs a `map` or a `reduce` command")
        commands = {"map": job.map, "reduce": job.reduce}
        functions = {key: Command(line, job.ok_exit) for key, line in commands.items() if line}
        spec = JobSpec(
            name=self.unique_name(job.name),
            owner=job.owner or user,
            stages=jobpack.classic_stages(
                maps=bool(job.map), reduces=bool(job.reduce), partitions=job.partitions
            ),
            inputs=tuple(map(_replicas, job.input)),
            partitions=job.partitions,
            python=jobpack.PYTHON,
            submitted_at=self._wall_time(),
            save_results=job.save_results,
            wire=WIRE,
        )
        files = {"required_files": job.files} if job.files else {}
        try:
            return jobpack.build(spec, {**command_functions(functions), **files})
        except jobpack.BadPack as error:
            raise BadRequest(str(error)) from None

    def unique_name(self, prefix: str) -> str:
        """A name that no other job has. Raises BadRequest."""
        if jobpack.NAME.fullmatch(prefix) is None or len(prefix) > PREFIX_CHARACTERS_MAX:
            raise BadRequest(
                f"invalid job name {prefix[:PREFIX_CHARACTERS_MAX]!r}: use "
                f"1-{PREFIX_CHARACTERS_MAX} characters from A-Z a-z 0-9 _ - @ :"
            )
        now = stamp(self._wall_time()).replace("-", ":")
        return f"{prefix}@{now}{self._entropy(4).hex()}"


def _replicas(entry: str | Sequence[str]) -> tuple[str, ...]:
    """The URLs of an input; a name alone is that of a tag. Raises BadRequest."""
    if not isinstance(entry, str):
        if not entry:
            raise BadRequest("invalid job: a list in `input` must have the URLs of replicas")
        return tuple(entry)
    return (entry if ":/" in entry or entry.startswith("blob:") else f"tag://{entry}",)
