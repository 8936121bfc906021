"""Builds job packs for clients that cannot: jobs of shell commands, and Disco job packs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Annotated

import msgspec

from peerdisco import jobpack
from peerdisco.foreign.packs import DiscoPack, PackInput
from peerdisco.functions.commands import Command, command_functions
from peerdisco.messages import INPUTS_MAX, Input, JobSpec, RunOptions
from peerdisco.node.api.failures import translated
from peerdisco.node.coordination.inputs.resolving import Unresolvable, names_tag, resolve
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX, job_name
from peerdisco.spec.job_options import Destination, sent_to
from peerdisco.spec.wire_versions import Feature
from peerdisco_common.rest.errors import BadRequest
from peerdisco_common.rest.file_names import readable
from peerdisco_common.urls import BLOB, split_token, tag_name, tag_url
from peerdisco_dht import Caller as TagCaller
from peerdisco_dht import Storage
from peerdisco_webui.http.wire import Caller, checked_json

FILES_MAX = 10_000
URLS_MAX = 5 * INPUTS_MAX
"""The maximum number of URLs in a job, counting every replica of every input."""


class CommandJob(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A job of shell commands, as the JSON body of `POST /api/v1/jobs`.

    Attributes:
        map: The command that gets the lines of an input.
        reduce: The command that gets the map's output, sorted by key.
        input: Tags, URLs, or lists of the URLs of replicas.
        name: Prefix of the job's name.
        ok_exit: Exit codes that mean success.
        partitions: Maximum number of reduce tasks.
        files: Contents in base64, by their paths in the working directory of the commands.
        owner: A display name. Default: the caller.
        save_results: Whether the results get the tag `disco:results:<job>`.
    """

    map: str = ""
    reduce: str = ""
    input: tuple[str | tuple[str, ...], ...]
    name: str = "job"
    ok_exit: Annotated[tuple[int, ...], msgspec.Meta(min_length=1, max_length=256)] = (0,)
    partitions: Annotated[int, msgspec.Meta(ge=0)] = 1
    files: dict[str, bytes] = {}
    owner: str = ""
    save_results: bool = False


class _Files(msgspec.Struct, frozen=True):
    """The `files` of a job, not yet decoded: decoding a million would block the node."""

    files: msgspec.Raw = msgspec.Raw()


class Submissions:
    """Makes job packs.

    Args:
        entropy: Random bytes, for the names of jobs.
        files: Used to read the input tags that need a token.
    """

    def __init__(
        self, wall_time: Callable[[], float], entropy: Callable[[int], bytes], files: Storage
    ) -> None:
        self._files = files
        self._wall_time = wall_time
        self._entropy = entropy

    async def pack(self, body: bytes, caller: Caller) -> bytes:
        """The job pack for the body of a submission; a body that is not JSON is the pack itself.

        Raises BadRequest, TooLarge, and the errors of reading a tag with a token.
        """
        if not body.lstrip().startswith(b"{"):
            return body
        return await self._command_pack(body, caller)

    def disco_job(
        self, pack: DiscoPack, inputs: Sequence[PackInput], options: RunOptions
    ) -> JobSpec:
        """The spec of a new job for a Disco job pack. Raises BadRequest."""
        if not pack.stages:
            raise BadRequest("Invalid job pipeline: it has no stages")
        _check_count(len(inputs), sum(len(one.urls) for one in inputs))
        return jobpack.new_spec(
            self.unique_name(pack.prefix),
            pack.stages,
            {"owner": pack.owner, "save_results": pack.save_results},
            inputs=tuple(readable(one.urls) for one in inputs),
            labels=tuple(one.label for one in inputs),
            submitted_at=self._wall_time(),
            wire=Feature.FOREIGN_CODE.since,
            options=options,
            worker=pack.worker,
        )

    async def _command_pack(self, body: bytes, caller: Caller) -> bytes:
        try:
            listed = msgspec.json.decode(checked_json(body), type=_Files).files
            if bytes(listed).count(b",") >= FILES_MAX:
                raise BadRequest(f"too many files: send at most {FILES_MAX}, or an archive")
            job = msgspec.json.decode(body, type=CommandJob)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise BadRequest(f"invalid job: {error}") from None
        if not (job.map or job.reduce):
            raise BadRequest("invalid job: it needs a `map` or a `reduce` command")
        _check_count(len(job.input), sum(len(one) for one in job.input if isinstance(one, tuple)))
        _check_names(job.files)
        commands = {"map": job.map, "reduce": job.reduce}
        functions = {key: Command(line, job.ok_exit) for key, line in commands.items() if line}
        inputs, protected = await self._inputs(map(_replicas, job.input), caller.token)
        values = {
            **command_functions(functions),
            **({"required_files": job.files} if job.files else {}),
            "owner": job.owner or caller.user,
            "partitions": job.partitions,
            "save_results": job.save_results,
        }
        spec = jobpack.new_spec(
            self.unique_name(job.name),
            jobpack.classic_stages(
                maps=bool(job.map), reduces=bool(job.reduce), partitions=job.partitions
            ),
            values,
            inputs=tuple(one.urls for one in inputs),
            origins=tuple(one.origin for one in inputs) if protected else (),
            protected_tags=tuple(protected),
            submitted_at=self._wall_time(),
            wire=Feature.FOREIGN_CODE.since,
        )
        try:
            return jobpack.build(spec, sent_to(Destination.WORKER, values))
        except jobpack.BadPack as error:
            raise BadRequest(str(error)) from None

    async def _inputs(
        self, given: Iterable[tuple[str, ...]], default_token: str | None
    ) -> tuple[list[Input], list[str]]:
        """The inputs without tokens, and the protected tags that were replaced by their entries."""
        inputs: list[Input] = []
        protected: dict[str, None] = {}
        for urls in given:
            url, token = split_token(urls[0])
            token = default_token if token is None else token
            if token is None or not names_tag(urls):
                inputs.append(Input(urls))
            elif (entries := await self._protected_entries(url, token)) is None:
                inputs.append(Input((url,)))
            else:
                protected[tag_name(url)] = None
                inputs += islice((one for one in entries if one.urls), INPUTS_MAX + 1)
                _check_count(len(inputs), 0)
        return inputs, list(protected)

    async def _protected_entries(self, url: str, token: str) -> Iterator[Input] | None:
        """The entries of a tag and of its nested tags; None if it needs no token."""
        get_tag = partial(self._files.tags.get, caller=TagCaller(token))
        with translated(f"the input {url}"):
            if not (await get_tag(tag_name(url), brief=True)).read_protected:
                return None
            try:
                return await resolve([Input((url,))], get_tag)
            except Unresolvable as error:
                raise BadRequest(f"invalid job: {error}") from None

    def unique_name(self, prefix: str) -> str:
        """A name that no other job has. Raises BadRequest."""
        if jobpack.NAME.fullmatch(prefix) is None or len(prefix) > PREFIX_CHARACTERS_MAX:
            raise BadRequest(
                f"invalid job name {prefix[:PREFIX_CHARACTERS_MAX]!r}: use "
                f"1-{PREFIX_CHARACTERS_MAX} characters from A-Z a-z 0-9 _ - @ :"
            )
        return job_name(prefix, self._wall_time(), self._entropy)


def _check_count(inputs: int, urls: int) -> None:
    """Raise BadRequest for too many inputs, before processing them could block the node."""
    if inputs > INPUTS_MAX or urls > URLS_MAX:
        raise BadRequest(
            f"too many inputs: a job can have at most {INPUTS_MAX}, with {URLS_MAX} URLs in all; "
            "use fewer, larger inputs"
        )


def _check_names(files: Iterable[str]) -> None:
    """Raises BadRequest for a name that is not a path below a task's directory."""
    for name in files:
        parts = name.split("/")
        if "" in parts or ".." in parts or parts[-1] == "." or "\0" in name:
            raise BadRequest(
                f"invalid job: {name[:100]!r} in `files` must be a relative path without `..`"
            )


def _replicas(entry: str | Sequence[str]) -> tuple[str, ...]:
    """The URLs of an input; a bare name stands for a tag. Raises BadRequest."""
    if not isinstance(entry, str):
        if not entry:
            raise BadRequest("invalid job: a list in `input` must have the URLs of replicas")
        return tuple(entry)
    return (entry if ":/" in entry or entry.startswith(BLOB) else tag_url(entry),)
