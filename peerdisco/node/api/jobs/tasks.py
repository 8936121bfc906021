"""REST: the tasks of a job, and a timeline of their attempts."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from aiohttp import web

from peerdisco.node.api.jobs.jobs import timing_view, translated_jobs
from peerdisco.node.api.masking import Mask, mask_for, masked
from peerdisco.node.coordination.details.diagnosis import diagnose, waiting
from peerdisco.node.coordination.details.messages import (
    JobSurvey,
    SlowTask,
    Span,
    Spread,
    TaskDetail,
    TaskFilter,
    TasksRequest,
)
from peerdisco.node.coordination.details.reader import DetailReader
from peerdisco.node.coordination.state.messages import TaskAttempt
from peerdisco_common.rest import errors
from peerdisco_common.rest.tasks import (
    AttemptRecord,
    AttemptState,
    BuildView,
    CoordinatorChange,
    Diagnosis,
    JobTimeline,
    Quantiles,
    SlowTaskView,
    SpanView,
    SpreadView,
    StackList,
    StackView,
    StageTimes,
    TaskList,
    TaskState,
    TaskView,
)
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int

LIMIT_MAX = 1000
NUMBER_MAX = 10**9


class TasksApi:
    """The tasks of all jobs."""

    def __init__(self, details: DetailReader, name_of: Callable[[str], str]) -> None:
        self._details = details
        self._name_of = name_of

    def routes(self) -> tuple[Route, ...]:
        job = "/api/v1/jobs/{name}"
        return (
            Route("GET", f"{job}/stages/{{stage}}/tasks", self._list, Access.READ),
            Route("GET", f"{job}/stages/{{stage}}/tasks/{{task}}/stack", self._stack, Access.READ),
            Route("GET", f"{job}/timeline", self._show, Access.READ),
        )

    async def _list(self, request: web.Request) -> web.Response:
        """List a stage's tasks, filtered by `only` and paged by `first` and `limit`."""
        page = await self.tasks(
            request.match_info["name"],
            _number(request, "stage"),
            only=request.query.get("only", "all"),
            first=query_int(request, "first", 0, most=NUMBER_MAX),
            limit=query_int(request, "limit", 100, least=1, most=LIMIT_MAX),
            mask=mask_for(request),
        )
        return json_response(page)

    async def _stack(self, request: web.Request) -> web.Response:
        stage, task = _number(request, "stage"), _number(request, "task")
        return json_response(await self.stacks(request.match_info["name"], stage, task))

    async def _show(self, request: web.Request) -> web.Response:
        return json_response(await self.timeline(request.match_info["name"], mask_for(request)))

    async def tasks(
        self, name: str, stage: int, *, only: str, first: int, limit: int, mask: Mask = masked
    ) -> TaskList:
        """The tasks of a stage that `only` selects, starting at index `first`."""
        if only not in list(TaskFilter):
            raise errors.BadRequest(f"invalid only {only[:40]!r}: use {', '.join(TaskFilter)}")
        request = TasksRequest(name, stage, TaskFilter(only), first, limit)
        with translated_jobs():
            page = await self._details.tasks(request)
        following = first + len(page.tasks)
        return TaskList(
            tasks=tuple(self._task(task, mask) for task in page.tasks),
            total=page.total,
            next=following if page.tasks and following < page.total else -1,
        )

    async def stacks(self, name: str, stage: int, task: int) -> StackList:
        """Where each running attempt of a task is now."""
        with translated_jobs():
            page = await self._details.tasks(TasksRequest(name, stage, TaskFilter.ALL, task, 1))
        if not page.tasks:
            raise errors.NotFound(f"stage {stage} of job {name} has no task {task}")
        stacks = [
            StackView(
                stage=stage,
                task=task,
                attempt=one.number,
                node=self._name(one.node),
                started_at=one.since,
                text=await self._details.stack(name, one.node, one.number),
            )
            for one in page.tasks[0].attempts
            if not one.until
        ]
        return StackList(stacks=tuple(stacks))

    async def timeline(self, name: str, mask: Mask = masked) -> JobTimeline:
        with translated_jobs():
            survey = await self._details.survey(name)
        found = diagnose(survey, self._name_of)
        return JobTimeline(
            at=survey.at,
            stages=tuple(self._stage(survey, number) for number in range(len(survey.stages))),
            spans=tuple(self._span(survey, span, mask) for span in survey.spans),
            coordinators=tuple(
                CoordinatorChange(at=at, node=self._name_of(node))
                for at, node in survey.coordinators
            ),
            slow=tuple(self._slow(survey, one) for one in survey.slow),
            builds=tuple(
                BuildView(node=self._name_of(node), started_at=since, finished_at=until)
                for node, since, until in survey.builds
            ),
            diagnosis=Diagnosis(cause=found.cause, text=mask(found.text)) if found else None,
            waiting=mask(waiting(survey)),
        )

    def _stage(self, survey: JobSurvey, number: int) -> StageTimes:
        stage = survey.stages[number]
        # Older nodes fill only `survey.slow`.
        slow = stage.slow or [one for one in survey.slow if one.stage == number]
        return StageTimes(
            name=stage.name,
            started_at=stage.opened_at,
            tasks=stage.tasks,
            median_s=stage.median_s,
            median_bytes=stage.median_bytes,
            spread=_spread(stage.spread) if stage.spread else None,
            slow=tuple(self._slow(survey, one) for one in slow),
            large=tuple(self._slow(survey, one) for one in stage.large),
        )

    def _name(self, node: str) -> str:
        return self._name_of(node) if node else ""

    def _task(self, task: TaskDetail, mask: Mask) -> TaskView:
        attempts = tuple(self._attempt(one, mask) for one in task.attempts)
        good = [one for one in attempts if one.state is AttemptState.DONE]
        running = [one for one in attempts if one.state is AttemptState.RUNNING]
        counts = (running or good)[-1:]  # a running attempt supersedes a successful one
        node = f" on {self._name(task.input_node)}" if task.input_node else ""
        return TaskView(
            task=task.number,
            state=TaskState(task.state),
            input=mask(task.input) + node,
            inputs=task.inputs,
            bytes_in=task.bytes_in,
            records_in=task.records_in,
            records_out=task.records_out,
            cpu_s=task.cpu_s,
            node=counts[0].node if counts else "",
            started_at=counts[0].started_at if counts else 0.0,
            finished_at=counts[0].finished_at if counts else 0.0,
            attempts=task.tries,
            history=attempts,
            results=task.results,
            outputs=task.outputs,
            bytes_out=task.bytes_out,
            labels=task.labels,
            scanned=task.scanned,
            share=task.share,
            made_by=task.made_by,
        )

    def _attempt(self, attempt: TaskAttempt, mask: Mask) -> AttemptRecord:
        return AttemptRecord(
            attempt=attempt.number,
            node=self._name(attempt.node),
            started_at=attempt.since,
            finished_at=attempt.until,
            state=AttemptState(attempt.state),
            reason=mask(attempt.reason),
            backup=attempt.backup,
            timing=timing_view(attempt.timing),
        )

    def _span(self, survey: JobSurvey, span: Span, mask: Mask) -> SpanView:
        return SpanView(
            node=self._name(span.node),
            started_at=span.since,
            finished_at=span.until,
            stage=survey.stages[span.stage].name,
            task=span.task,
            state=AttemptState(span.state),
            attempts=span.attempts,
            failed=span.bad,
            reason=mask(span.reason),
            backup=span.backup,
            retry=span.retry,
            stage_number=span.stage,
            timing=timing_view(span.timing),
        )

    def _slow(self, survey: JobSurvey, task: SlowTask) -> SlowTaskView:
        stage = survey.stages[task.stage]
        return SlowTaskView(
            stage=stage.name,
            task=task.task,
            node=self._name(task.node),
            duration_s=task.took_s,
            median_s=stage.median_s,
            running=task.runs,
            bytes_in=task.bytes_in,
            median_bytes=stage.median_bytes,
            backup=self._name(task.backup),
        )


def _number(request: web.Request, part: str) -> int:
    text = request.match_info[part]
    if not text.isdecimal() or len(text) > 9:
        raise errors.BadRequest(f"invalid {part}: use its number, from 0")
    return int(text)


def _spread(spread: Spread) -> SpreadView:
    return SpreadView(
        tasks=spread.tasks,
        duration_s=_quantiles(spread.took_s),
        bytes_in=_quantiles(spread.bytes_in),
        records_in=_quantiles(spread.records_in),
        bytes_out=_quantiles(spread.bytes_out),
    )


def _quantiles(values: Sequence[float]) -> Quantiles:
    return Quantiles(**dict(zip(Quantiles.__struct_fields__, values, strict=True)))
