"""The routes that list and delete the task outputs which later jobs can reuse.

These are cached outputs, and outputs that are kept for resuming a job.
"""

from collections.abc import Mapping, Sequence

from aiohttp import web
from msgspec.structs import replace

from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.api.jobs.jobs import translate_job_errors
from peerdisco.node.coordination.details.messages import TaskDetail, TaskFilter, TasksRequest
from peerdisco.node.coordination.details.reader import DetailReader
from peerdisco.node.output_cache.entries import EntryTags, Heading
from peerdisco.node.output_cache.names import RESUME_TAG, plain_name
from peerdisco.node.output_cache.rows import EncodedEntry
from peerdisco_common.background import each
from peerdisco_common.rest import errors
from peerdisco_common.rest.cache import CachedStage, CacheList, Dropped, KeptFor
from peerdisco_dht import Unavailable
from peerdisco_webui.http.parameters import Count, Query, flag
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_flag, query_int

_FILTERS = (
    Query("job", "The job's full name, or its name without the unique suffix."),
    Query("owner", "The owner of the stored outputs."),
    Query("stage", "The name of the stage."),
)
SELECTORS = tuple(parameter.name for parameter in _FILTERS)
TASKS_PER_PAGE = 1000
TASK_MAX = 10**9


class CacheApi:
    """Lists and deletes the cached task outputs that later jobs can reuse."""

    def __init__(self, entries: EntryTags, details: DetailReader) -> None:
        self._entries = entries
        self._details = details

    @Operation(
        "list_cache", "GET /api/v1/cache", Access.READ, parameters=_FILTERS, returns=CacheList
    )
    async def _handle_list(self, request: web.Request) -> web.Response:
        """List the stages that have stored outputs, most recently used first."""
        with translate_storage_errors():
            headings, is_complete = await self._select_stages(request.query)
        # The stages are read one at a time, because each may be large.
        views = [await self._describe_stage(heading) for heading in headings]
        stages = sorted(
            (view for view in views if view.entries or view.error), key=lambda view: -view.used_at
        )
        return json_response(CacheList(stages=tuple(stages), incomplete=not is_complete))

    @Operation(
        "drop_cache",
        "DELETE /api/v1/cache",
        Access.WRITE,
        parameters=(
            *_FILTERS,
            Query("task", "The number of a task.", Count),
            Query("input", "A substring of the tasks' inputs."),
            flag("all", "Drop the stored outputs of all jobs."),
        ),
        returns=Dropped,
        errors=(404,),
    )
    async def _handle_drop(self, request: web.Request) -> web.Response:
        """Drop stored outputs.

        Pass either `job` or `all=1`. To drop individual outputs, pass the job's full name with
        `task` or `input`.
        """
        _check_drop_query(request)
        with translate_storage_errors():
            headings, is_complete = await self._select_stages(request.query)
        keys = None
        if "task" in request.query or "input" in request.query:
            stage, keys = await self._find_task_keys(request)
            headings = [heading for heading in headings if heading.stage == stage]
        else:
            _check_not_shared(request.query.get("job", ""), headings)
        dropped: list[list[EncodedEntry]] = []
        with translate_storage_errors():
            for heading in headings:
                if keys is None:
                    dropped.append(await self._entries.drop(heading.tag))
                elif removed := await self._entries.remove(heading.tag, keys):
                    dropped.append(removed)
        # Report the failure, or the user would believe that a wrong output is gone.
        if not is_complete:
            raise errors.Unavailable(
                "some cache entries may not have been deleted; retry when more nodes are back"
            )
        size = sum(entry.size for entries in dropped for entry in entries)
        count = sum(map(len, dropped))
        return json_response(Dropped(stages=len(dropped), entries=count, bytes=size))

    async def _select_stages(self, query: Mapping[str, str]) -> tuple[list[Heading], bool]:
        """Find the cached stages that match a query.

        Returns the heading of each stage's tag, and whether all tags could be read.
        """
        names, is_complete = await self._entries.names()
        found: dict[str, Heading | None] = dict.fromkeys(names)

        async def look_up(tag: str) -> None:
            nonlocal is_complete
            try:
                found[tag] = await self._entries.heading(tag)
            except Unavailable:
                is_complete = False

        await each(names, look_up)
        return [
            heading for heading in found.values() if heading and _is_selected(heading, query)
        ], is_complete

    async def _describe_stage(self, heading: Heading) -> CachedStage:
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

    async def _find_task_keys(self, request: web.Request) -> tuple[str, dict[bytes, None]]:
        """Return the stage that a request selects, and the cache keys of the selected tasks."""
        job = request.query["job"]
        text = request.query.get("input")
        with translate_job_errors():
            names = [stage.name for stage in (await self._details.read_statistics(job)).stages]
            stage = request.query.get("stage", names[0] if names else "")
            if stage not in names:
                raise errors.NotFound(f"job {job} has not run a stage {stage[:80]!r}")
            if text is None:
                number = query_int(request, "task", 0, most=TASK_MAX)
                tasks_request = TasksRequest(job, names.index(stage), TaskFilter.ALL, number, 1)
                tasks = list((await self._details.tasks(tasks_request)).tasks)
            else:
                tasks = await self._find_tasks_by_input(job, names.index(stage), text)
        if not tasks:
            description = "such task" if text is None else f"task with {text[:200]!r} in its input"
            raise errors.NotFound(
                f"stage {stage} of job {job} has no {description}; `peerdisco job tasks` lists them"
            )
        keys = {task.key: None for task in tasks if task.key}
        if not keys:
            raise errors.NotFound(
                f"job {job} has not ended, or has cached no outputs of these tasks; name a "
                "finished job that has cached them"
            )
        return stage, keys

    async def _find_tasks_by_input(self, job: str, stage: int, text: str) -> list[TaskDetail]:
        """Return the tasks of a stage whose input description contains `text`."""
        found: list[TaskDetail] = []
        first = 0
        total = 1  # The first page reports the real total.
        while first < total:
            request = TasksRequest(job, stage, TaskFilter.ALL, first, TASKS_PER_PAGE)
            page = await self._details.tasks(request)
            found += [task for task in page.tasks if text in task.input]
            first += TASKS_PER_PAGE
            total = page.total
        return found


def _check_drop_query(request: web.Request) -> None:
    """Raise BadRequest if a request to delete cached outputs has a mistyped or empty parameter.

    Such a request might delete more than the user intends.
    """
    query = request.query
    known = (*SELECTORS, "task", "input", "all")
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
        raise errors.BadRequest(
            "selecting a task or an input needs job=NAME, with the job's full name"
        )


def _check_not_shared(job: str, headings: Sequence[Heading]) -> None:
    """Refuse to delete a shared cache if the request names only one of its jobs.

    Raises BadRequest in that case.
    """
    if job != plain_name(job) and not all(
        heading.tag.startswith(RESUME_TAG) for heading in headings
    ):
        raise errors.BadRequest(
            f"the cache belongs to all jobs named {plain_name(job)!r}, not to {job} alone. Drop it "
            "by that name, or select a task or an input of this job. Purging the job deletes what "
            "it keeps for resuming"
        )


def _is_selected(heading: Heading, query: Mapping[str, str]) -> bool:
    """Return True if a query selects a cached stage.

    Jobs with the same name prefix share a cache, so a job's full name also selects that cache.
    """
    job, owner, stage = (query.get(name) for name in SELECTORS)
    if owner not in (None, heading.owner) or stage not in (None, heading.stage):
        return False
    return job is None or any(
        job in (name, plain_name(name)) or name == plain_name(job) for name in heading.jobs
    )
