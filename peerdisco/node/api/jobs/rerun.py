"""The route that submits a job again, with the same functions, parameters and inputs."""

from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec
from aiohttp import web

from peerdisco import jobpack
from peerdisco.messages import JobSpec
from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.api.jobs.jobs import translate_job_errors
from peerdisco.node.api.jobs.rerun_guards import RerunGuards
from peerdisco.node.coordination import Coordination
from peerdisco.node.coordination.catalog.archive import AMBIGUOUS
from peerdisco.node.coordination.inputs.resolving import (
    Unresolvable,
    named_inputs,
    names_tag,
    resolve,
)
from peerdisco.node.coordination.state.kept_outputs import output_address
from peerdisco.node.schedules.store import ScheduleStore
from peerdisco.spec.inputs.splits import is_text_range
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX
from peerdisco_common.rest import errors
from peerdisco_common.rest.jobs import Submitted
from peerdisco_common.urls import BLOB, INPUT_TAG, JOB, JOB_TAG
from peerdisco_dht import Caller, Storage, StorageError
from peerdisco_webui.http.parameters import TAG_TOKEN, USER, Query, flag
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import caller_of, json_response, query_safety_flag


class RerunApi:
    """Submits a copy of an earlier job under a new name.

    Args:
        storage: Stores serialized jobs and their inputs.
        coordination: Finds the jobs, and the outputs of other jobs that they read.
        schedules: Tells whether a run's schedule still exists.
        unique_name: Generates the name of a new job from a prefix.
    """

    def __init__(
        self,
        storage: Storage,
        coordination: Coordination,
        schedules: ScheduleStore,
        unique_name: Callable[[str], str],
    ) -> None:
        self._guards = RerunGuards(coordination.jobs, storage.tags, schedules)
        self._storage = storage
        self._jobs = coordination.jobs
        self._outputs = coordination.outputs
        self._unique_name = unique_name

    @Operation(
        "rerun_job",
        "POST /api/v1/jobs/{name}/rerun",
        Access.WRITE,
        parameters=(
            Query("name", "A unique name for the new job, which makes the request idempotent."),
            flag("force", "Replace a table even if it has changed since the job ran."),
            TAG_TOKEN,
            USER,
        ),
        returns={201: Submitted},
        errors=(422,),
    )
    async def _handle_rerun(self, request: web.Request) -> web.Response:
        """Submit the same job again under a new name, without resuming.

        The status is 404 if the job's functions or an input no longer exist. It is 401 if the job
        read a protected tag, and the request does not contain that tag's token.

        The status is 409 for a scheduled run and for its writes. Without `force`, it is also 409 if
        the job would replace rows of a tag that has changed since, or of any table outside the
        cluster. That problem has the `type` `peerdisco:unconfirmed`.
        """
        new_name = request.query.get("name", "")
        if new_name and jobpack.NAME.fullmatch(new_name) is None:
            raise errors.BadRequest(f"invalid job name {new_name[:40]!r}")
        caller = caller_of(request)
        submitted = await self.rerun(
            request.match_info["name"],
            new_name,
            caller.token,
            caller.user,
            force=query_safety_flag(request, "force"),
        )
        return json_response(submitted, status=201)

    async def rerun(
        self, name: str, new_name: str = "", token: str | None = None, by: str = "", *, force: bool
    ) -> Submitted:
        """Submit a copy of the job `name` on behalf of the user `by`. The owner stays the same.

        Raises NotFound if the job's functions or inputs no longer exist. Raises TagTokenNeeded if
        the job has read a protected tag that `token` does not open.
        """
        with translate_job_errors():
            data = await self._read_pack(name)
        pack = jobpack.parse(data, python=None)
        new_name = new_name or self._unique_name(name.partition("@")[0][:PREFIX_CHARACTERS_MAX])
        if pack.spec.is_open:
            raise errors.Conflict(
                f"cannot run {name} again: a job whose calls came from an Executor cannot be "
                "repeated"
            )
        blob_inputs = _list_blob_inputs(pack.spec)
        tag = INPUT_TAG + new_name if blob_inputs else ""
        spec = _copy_spec(pack.spec, name=new_name, input_tag=tag, rerun_of=name, rerun_by=by)
        if await self._exists(new_name):
            # This is a retry. It must build the same pack, even if it comes from another address.
            spec = msgspec.structs.replace(spec, rerun_by=await self._find_author(new_name) or by)
        else:
            await self._check_name(new_name)
            await self._check_token(name, spec, token)
            await self._check_inputs(name, spec)
            with translate_job_errors(), translate_storage_errors(f"the tables of {name}"):
                await self._guards.check_schedule(pack.spec)
                if not force:
                    await self._guards.check_tables(pack.spec)
            if blob_inputs:
                await self._tag_inputs(name, blob_inputs, tag, new_name)
        try:
            with translate_job_errors():
                await self._jobs.submit(jobpack.replace_spec(data, pack, spec))
        except errors.BadRequest:
            if tag and not await self._exists(new_name):
                with translate_storage_errors():
                    await self._storage.tags.delete(tag, now=True)
            raise
        return Submitted(name=new_name)

    async def _find_author(self, name: str) -> str:
        """Return the user who reran a job under the new name `name`.

        Returns "" if the new job is not stored yet.
        """
        with suppress(errors.NotFound), translate_job_errors():
            return jobpack.parse(await self._read_pack(name), python=None).spec.rerun_by
        return ""

    async def _exists(self, name: str) -> bool:
        try:
            with translate_job_errors():
                await self._jobs.status(name)
        except errors.NotFound:
            return False
        return True

    async def _tag_inputs(
        self, name: str, inputs: Sequence[Sequence[str]], tag: str, owner: str
    ) -> None:
        """Store the input blobs of a rerun job in a new tag, to keep them from being deleted.

        The blobs then outlive the original job.
        """
        try:
            with translate_storage_errors(f"the inputs of {name}"):
                await self._storage.tags.replace(tag, inputs, owner=owner)
        except errors.NotFound as error:
            reason = (
                f"{error.detail}. If the job was the last step of an upsert or a load, its "
                "intermediate rows were deleted, so repeat the write from your program"
            )
            raise _build_gone_error(name, reason) from error

    async def _read_pack(self, name: str) -> bytes:
        try:
            with translate_storage_errors(f"the functions of {name}"):
                pack = await self._jobs.pack(name)
        except errors.NotFound as error:
            raise _build_gone_error(name, "the job's functions no longer exist") from error
        if not pack:
            raise _build_gone_error(name, "the job's functions were never stored")
        return pack

    async def _check_name(self, new_name: str) -> None:
        """Raise Conflict if a job named `new_name` would overwrite an existing Disco tag.

        The tag at risk is the one in which the finished job would be archived.
        """
        tag = JOB_TAG + new_name
        with translate_storage_errors(f"the tag {tag}"):
            if new_name.startswith(AMBIGUOUS) and await self._storage.tags.exists(tag):
                raise errors.Conflict(f"the tag {tag} exists: choose another job name")

    async def _check_token(self, name: str, spec: JobSpec, token: str | None) -> None:
        """Check that a token grants access to all protected tags that a job has read.

        The check is needed because the serialized job exposes the entries of those tags.
        """
        for tag in spec.protected_tags:
            try:
                with translate_storage_errors(f"the tag {tag}"):
                    await self._storage.tags.get(tag, brief=True, caller=Caller(token))
            except errors.NotFound as error:
                raise _build_gone_error(name, error.detail) from error
            except errors.TagTokenNeeded as error:
                raise errors.TagTokenNeeded(
                    f"cannot run {name} again: {error.detail} (a rerun needs the token)"
                ) from error

    async def _check_inputs(self, name: str, spec: JobSpec) -> None:
        """Raise NotFound if a tag or another job that a job reads as input no longer exists.

        Input blobs are checked separately, by `_tag_inputs`.
        """
        tagged = [job_input for job_input in named_inputs(spec) if names_tag(job_input.urls)]
        try:
            await resolve(tagged, self._storage.tags.get)
        except Unresolvable as error:
            raise _build_gone_error(name, str(error)) from error
        except StorageError as error:
            raise errors.Unavailable(f"cannot read the inputs of {name}: {error}") from error
        await self._check_outputs(name, [urls[0] for urls in spec.inputs if urls])

    async def _check_outputs(self, name: str, urls: Sequence[str]) -> None:
        addresses = map(output_address, (url for url in urls if url.startswith(JOB)))
        for job, stage in dict.fromkeys(address[:2] for address in addresses):
            try:
                with translate_job_errors():
                    await self._outputs.outputs(job, stage, [0])
            except LookupError as error:
                raise _build_gone_error(name, str(error.args[0])) from error


def _list_blob_inputs(spec: JobSpec) -> list[Sequence[str]]:
    """Return tag entries for all blobs that a job needs: inputs, call arguments and wheels."""
    entries: list[Sequence[str]] = [
        urls for urls in spec.stored_inputs() if any(url.startswith(BLOB) for url in urls)
    ]
    block_urls = dict.fromkeys(url for block in spec.blocks or () for url in block.urls)
    entries += [(url,) for url in block_urls]
    if spec.environment is not None:
        entries += [(wheel.url,) for wheel in spec.environment.wheels]
    return entries


def _copy_spec(
    original: JobSpec, *, name: str, input_tag: str, rerun_of: str, rerun_by: str
) -> JobSpec:
    """Return a copy of a job's specification for running it again under the new `name`.

    Fields that apply only to the original job's execution are left out.
    """
    # A retry must build the same pack, so the pack contains no submission time.
    spec = msgspec.structs.replace(
        original,
        name=name,
        submitted_at=0.0,
        temporary_tag=input_tag,
        parent_run="",
        rerun_of=rerun_of,
        rerun_by=rerun_by,
    )
    splits = tuple((key, url, split) for key, url, split in spec.splits if not is_text_range(split))
    if splits != spec.splits:
        # Byte ranges fit one version of a text file, and only a client can choose new ranges.
        spec = msgspec.structs.replace(spec, splits=splits, surplus_splits=0)
    first, *later = spec.stages
    if first.statement is not None:  # No client waits that could run the query's stages instead.
        first = msgspec.structs.replace(
            first, statement=msgspec.structs.replace(first.statement, may_give_up=False)
        )
        spec = msgspec.structs.replace(spec, stages=(first, *later))
    if spec.reuse is not None and spec.blocks is None:
        # The job that the original has resumed may be gone by now.
        reuse = msgspec.structs.replace(spec.reuse, resumes="", resumed_stages=0, ranges=None)
        spec = msgspec.structs.replace(spec, reuse=reuse if reuse.recipes else None)
    if spec.output_change is not None:
        # The rerun is a new write to the output, and resumes no earlier job's write.
        change = msgspec.structs.replace(spec.output_change, earlier=())
        spec = msgspec.structs.replace(spec, output_change=change)
    return spec


def _build_gone_error(name: str, reason: str) -> errors.NotFound:
    return errors.NotFound(f"cannot run {name} again: {reason}")
