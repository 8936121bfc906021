"""REST: list and drop the outputs that are cached, or kept for resuming a job."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from aiohttp import web
from msgspec.structs import replace

from peerdisco.node.api.failures import translated
from peerdisco.node.api.jobs.jobs import translated_jobs
from peerdisco.node.coordination.details.messages import TaskDetail, TaskFilter, TasksRequest
from peerdisco.node.coordination.details.reader import DetailReader
from peerdisco.node.output_cache.entries import EntryTags, Heading
from peerdisco.node.output_cache.names import RESUME_TAG, plain_name
from peerdisco.node.output_cache.rows import EncodedEntry
from peerdisco_common.background import each
from peerdisco_common.rest import errors
from peerdisco_common.rest.cache import CachedStage, CacheList, Dropped, KeptFor
from peerdisco_dht import Unavailable
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_flag, query_int

SELECTORS = ("job", "owner", "stage")
TASKS_PER_PAGE = 1000
TASK_MAX = 10**9


class CacheApi:
    """The stored outputs of all jobs."""

    def __init__(self, entries: EntryTags, details: DetailReader) -> None:
        self._entries = entries
        self._details = details

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("GET", "/api/v1/cache", self._list, Access.READ),
            Route("DELETE", "/api/v1/cache", self._drop, Access.WRITE),
        )

    async def _list(self, request: web.Request) -> web.Response:
        """List the cached stages, last used first, filtered by `job`, `owner` and `stage`."""
        with translated():
            headings, is_whole = await self._select(request.query)
        views = [await self._view(heading) for heading in headings]  # one by one: each may be large
        stages = sorted(
            (one for one in views if one.entries or one.error), key=lambda one: -one.used_at
        )
        return json_response(CacheList(stages=tuple(stages), incomplete=not is_whole))

    async def _drop(self, request: web.Request) -> web.Response:
        """Drop the selected stages, or only the entries of a `task` or an `input` of a job."""
        _check_drop(request)
        with translated():
            headings, is_whole = await self._select(request.query)
        keys = None
        if "task" in request.query or "input" in request.query:
            stage, keys = await self._keys(request)
            headings = [one for one in headings if one.stage == stage]
        else:
            _check_not_shared(request.query.get("job", ""), headings)
        dropped: list[list[EncodedEntry]] = []
        with translated():
            for one in headings:
                if keys is None:
                    dropped.append(await self._entries.drop(one.tag))
                elif removed := await self._entries.remove(one.tag, keys):
                    dropped.append(removed)
        if not is_whole:  # a wrong output must not seem to be gone
            raise errors.Unavailable("some entries may be left; retry when more nodes are back")
        size = sum(entry.size for entries in dropped for entry in entries)
        count = sum(map(len, dropped))
        return json_response(Dropped(stages=len(dropped), entries=count, bytes=size))

    async def _select(self, query: Mapping[str, str]) -> tuple[list[Heading], bool]:
        """Find the cache tags that a query selects; also return whether all could be read."""
        names, is_whole = await self._entries.names()
        found: dict[str, Heading | None] = dict.fromkeys(names)

        async def look_up(tag: str) -> None:
            nonlocal is_whole
            try:
                found[tag] = await self._entries.heading(tag)
            except Unavailable:
                is_whole = False

        await each(names, look_up)
        return [one for one in found.values() if one and _is_selected(one, query)], is_whole

    async def _view(self, heading: Heading) -> CachedStage:
        view = CachedStage(
            jobs=heading.jobs,
            stage=heading.stage,
            kept_for=KeptFor.RESUME if heading.tag.startswith(RESUME_TAG) else KeptFor.CACHE,
            owner=heading.owner,
            tag=heading.tag,
        )
        try:
            contents = await self._entries.contents(heading.tag)
        except Unavailable as error:
            return replace(view, error=str(error))
        live = contents.live if contents else []
        used_at = max((entry.at for entry in live), default=0.0)
        return replace(
            view,
            entries=len(live),
            bytes=sum(entry.size for entry in live),
            used_at=used_at,
            expires_at=used_at + heading.keep_s,
        )

    async def _keys(self, request: web.Request) -> tuple[str, dict[bytes, None]]:
        """The name of the stage, and the keys of those of its tasks that a request selects."""
        job, text = request.query["job"], request.query.get("input")
        with translated_jobs():
            names = [one.name for one in (await self._details.survey(job)).stages]
            stage = request.query.get("stage", names[0] if names else "")
            if stage not in names:
                raise errors.NotFound(f"job {job} has not run a stage {stage[:80]!r}")
            if text is None:
                number = query_int(request, "task", 0, most=TASK_MAX)
                wanted = TasksRequest(job, names.index(stage), TaskFilter.ALL, number, 1)
                tasks = list((await self._details.tasks(wanted)).tasks)
            else:
                tasks = await self._readers(job, names.index(stage), text)
        if not tasks:
            which = "such task" if text is None else f"task with {text[:200]!r} in its input"
            raise errors.NotFound(
                f"stage {stage} of job {job} has no {which}; `peerdisco job tasks` lists them"
            )
        if not (keys := {task.key: None for task in tasks if task.key}):
            raise errors.NotFound(
                f"job {job} has not ended, or has stored nothing of these tasks; name one that has"
            )
        return stage, keys

    async def _readers(self, job: str, stage: int, text: str) -> list[TaskDetail]:
        """Find the tasks of a stage whose input's description contains `text`."""
        found: list[TaskDetail] = []
        first, total = 0, 1
        while first < total:
            request = TasksRequest(job, stage, TaskFilter.ALL, first, TASKS_PER_PAGE)
            page = await self._details.tasks(request)
            found += [task for task in page.tasks if text in task.input]
            first, total = first + TASKS_PER_PAGE, page.total
        return found


def _check_drop(request: web.Request) -> None:
    """Refuse what might drop more than was meant, such as a mistyped or empty parameter."""
    query, known = request.query, (*SELECTORS, "task", "input", "all")
    for name, value in query.items():
        if name not in known:
            raise errors.BadRequest(f"unknown parameter {name[:40]!r}: use {', '.join(known)}")
        if not value:
            raise errors.BadRequest(f"{name} must not be empty")
    if ("job" in query) == query_flag(request, "all"):
        raise errors.BadRequest("specify what to drop: either job=NAME or all=1")
    if "task" in query and "input" in query:
        raise errors.BadRequest("select either a task or an input")
    if ("task" in query or "input" in query) and "job" not in query:
        raise errors.BadRequest("a task or an input needs job=NAME, with the job's full name")


def _check_not_shared(job: str, headings: Sequence[Heading]) -> None:
    """Refuse to drop the caches of all jobs of a name, if the request names only one of them."""
    if job != plain_name(job) and not all(one.tag.startswith(RESUME_TAG) for one in headings):
        raise errors.BadRequest(
            f"the cache belongs to all jobs named {plain_name(job)!r}, not to {job} alone. Drop it "
            "by that name, or select a task or an input of this job. Purging the job deletes what "
            "it keeps for resuming"
        )


def _is_selected(heading: Heading, query: Mapping[str, str]) -> bool:
    """Whether a query selects a stage. A job's full name also selects its plain name's cache."""
    job, owner, stage = (query.get(name) for name in SELECTORS)
    if owner not in (None, heading.owner) or stage not in (None, heading.stage):
        return False
    return job is None or any(
        job in (name, plain_name(name)) or name == plain_name(job) for name in heading.jobs
    )
