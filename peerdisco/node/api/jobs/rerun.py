"""REST: run a job again, with the same functions, parameters and inputs, as a new job."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec
from aiohttp import web

from peerdisco import jobpack
from peerdisco.messages import JobSpec
from peerdisco.node.api.failures import translated
from peerdisco.node.api.jobs.jobs import translated_jobs
from peerdisco.node.coordination import Coordination
from peerdisco.node.coordination.catalog.archive import AMBIGUOUS
from peerdisco.node.coordination.inputs.resolving import (
    Unresolvable,
    named_inputs,
    names_tag,
    resolve,
)
from peerdisco.node.coordination.state.kept_outputs import output_address
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX
from peerdisco_common.rest import errors
from peerdisco_common.rest.jobs import Submitted
from peerdisco_common.urls import BLOB, INPUT_TAG, JOB, JOB_TAG
from peerdisco_dht import Caller, Storage, StorageError
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import caller_of, json_response


class RerunApi:
    """Submits jobs again.

    Args:
        files: Holds the jobs' packs and inputs.
        coordination: Finds the jobs, and the outputs of other jobs that they read.
        unique_name: Makes the name of a new job from a prefix.
    """

    def __init__(
        self,
        files: Storage,
        coordination: Coordination,
        unique_name: Callable[[str], str],
    ) -> None:
        self._files = files
        self._jobs, self._outputs = coordination.jobs, coordination.outputs
        self._unique_name = unique_name

    def routes(self) -> tuple[Route, ...]:
        return (Route("POST", "/api/v1/jobs/{name}/rerun", self._rerun, Access.WRITE),)

    async def _rerun(self, request: web.Request) -> web.Response:
        """Submit a job again; if the query gives the new `name`, a retry yields the same job."""
        new = request.query.get("name", "")
        if new and jobpack.NAME.fullmatch(new) is None:
            raise errors.BadRequest(f"invalid job name {new[:40]!r}")
        caller = caller_of(request)
        submitted = await self.rerun(request.match_info["name"], new, caller.token, caller.user)
        return json_response(submitted, status=201)

    async def rerun(
        self, name: str, new: str = "", token: str | None = None, by: str = ""
    ) -> Submitted:
        """Submit a job again for the user `by`. The new job has the same owner.

        Raises NotFound when its functions or inputs are gone, and TagTokenNeeded unless `token`
        opens the protected tags that it has read.
        """
        with translated_jobs():
            data = await self._pack_of(name)
        pack = jobpack.parse(data, python=None)
        new = new or self._unique_name(name.partition("@")[0][:PREFIX_CHARACTERS_MAX])
        kept = [urls for urls in pack.spec.inputs if any(url.startswith(BLOB) for url in urls)]
        if pack.spec.is_open:
            raise errors.Conflict(f"cannot run {name} again: its calls came from an Executor")
        blobs = dict.fromkeys(url for block in pack.spec.blocks or () for url in block.urls)
        kept += [(url,) for url in blobs]
        if (environment := pack.spec.environment) is not None:
            kept += [(wheel.url,) for wheel in environment.wheels]
        tag = INPUT_TAG + new if kept else ""
        # A retry must make the same pack, so the pack has no time of submission.
        spec = msgspec.structs.replace(
            pack.spec,
            name=new,
            submitted_at=0.0,
            temporary_tag=tag,
            parent_run="",
            rerun_of=name,
            rerun_by=by,
        )
        if spec.reuse is not None and spec.blocks is None:  # the resumed job may be gone
            afresh = msgspec.structs.replace(spec.reuse, resumes="", resumed_stages=0, ranges=None)
            spec = msgspec.structs.replace(spec, reuse=afresh if afresh.recipes else None)
        if spec.output_change is not None:  # it is another write
            change = msgspec.structs.replace(spec.output_change, earlier=())
            spec = msgspec.structs.replace(spec, output_change=change)
        if await self._exists(new):  # A retry may come from another address.
            spec = msgspec.structs.replace(spec, rerun_by=await self._find_author(new) or by)
        else:
            await self._check_name(new)
            await self._check_token(name, spec, token)
            await self._check_inputs(name, spec)
            if kept:
                await self._keep(name, kept, tag, new)
        try:
            with translated_jobs():
                await self._jobs.submit(jobpack.repacked(data, pack, spec))
        except errors.BadRequest:
            if tag and not await self._exists(new):
                with translated():
                    await self._files.tags.delete(tag, now=True)
            raise
        return Submitted(name=new)

    async def _find_author(self, name: str) -> str:
        """Return who has submitted a rerun, or an empty string if its pack is not stored yet."""
        with suppress(errors.NotFound), translated_jobs():
            return jobpack.parse(await self._pack_of(name), python=None).spec.rerun_by
        return ""

    async def _exists(self, name: str) -> bool:
        try:
            with translated_jobs():
                await self._jobs.status(name)
        except errors.NotFound:
            return False
        return True

    async def _keep(self, name: str, inputs: Sequence[Sequence[str]], tag: str, owner: str) -> None:
        """Tag the inputs for the new job, so that they outlive the first one."""
        try:
            with translated(f"the inputs of {name}"):
                await self._files.tags.replace(tag, inputs, owner=owner)
        except errors.NotFound as error:
            raise _gone(name, error.detail) from error

    async def _pack_of(self, name: str) -> bytes:
        try:
            with translated(f"the functions of {name}"):
                pack = await self._jobs.pack(name)
        except errors.NotFound as error:
            raise _gone(name, "its functions no longer exist") from error
        if not pack:
            raise _gone(name, "its functions were never stored")
        return pack

    async def _check_name(self, new: str) -> None:
        """Refuse a name whose archive would replace a tag that Disco saved for another job."""
        with translated(f"the tag {JOB_TAG}{new}"):
            if new.startswith(AMBIGUOUS) and await self._files.tags.exists(JOB_TAG + new):
                raise errors.Conflict(f"the tag {JOB_TAG}{new} exists: choose another job name")

    async def _check_token(self, name: str, spec: JobSpec, token: str | None) -> None:
        """Check the token against the job's protected tags, whose entries the pack exposes."""
        for tag in spec.protected_tags:
            try:
                with translated(f"the tag {tag}"):
                    await self._files.tags.get(tag, brief=True, caller=Caller(token))
            except errors.NotFound as error:
                raise _gone(name, error.detail) from error
            except errors.TagTokenNeeded as error:
                raise errors.TagTokenNeeded(
                    f"cannot run {name} again: {error.detail} (needed for that since 0.3.0)"
                ) from error

    async def _check_inputs(self, name: str, spec: JobSpec) -> None:
        """Raise NotFound if a tag or a job that is read is gone; blobs are checked by tagging."""
        tagged = [one for one in named_inputs(spec) if names_tag(one.urls)]
        try:
            await resolve(tagged, self._files.tags.get)
        except Unresolvable as error:
            raise _gone(name, str(error)) from error
        except StorageError as error:
            raise errors.Unavailable(f"cannot read the inputs of {name}: {error}") from error
        await self._check_outputs(name, [urls[0] for urls in spec.inputs if urls])

    async def _check_outputs(self, name: str, urls: Sequence[str]) -> None:
        addresses = map(output_address, (url for url in urls if url.startswith(JOB)))
        for job, stage in dict.fromkeys(address[:2] for address in addresses):
            try:
                with translated_jobs():
                    await self._outputs.outputs(job, stage, [0])
            except LookupError as error:
                raise _gone(name, str(error.args[0])) from error


def _gone(name: str, why: str) -> errors.NotFound:
    return errors.NotFound(f"cannot run {name} again: {why}")
