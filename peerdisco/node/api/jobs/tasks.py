"""The routes for a job's tasks, their stack traces, and the timeline of their attempts."""

from collections.abc import Callable, Sequence

from aiohttp import web

from peerdisco.node.api.jobs.jobs import translate_job_errors
from peerdisco.node.api.jobs.views import describe_timing
from peerdisco.node.api.masking import Mask, choose_mask, mask_credentials
from peerdisco.node.coordination.details.diagnosis import describe_longest_wait, diagnose
from peerdisco.node.coordination.details.messages import (
    JobStatistics,
    SlowTask,
    Span,
    Spread,
    TaskDetail,
    TaskFilter,
    TasksRequest,
)
from peerdisco.node.coordination.details.reader import DetailReader
from peerdisco.node.coordination.details.slot_usage import measure_usage
from peerdisco.node.coordination.state.status_messages import TaskAttempt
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
from peerdisco_webui.http.parameters import FIRST, Query, page_limit
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int

LIMIT_MAX = 1000
NUMBER_MAX = 10**9


class TasksApi:
    """Describes the tasks and attempts of any job in the cluster."""

    def __init__(self, details: DetailReader, name_of: Callable[[str], str]) -> None:
        self._details = details
        self._name_of = name_of

    @Operation(
        "list_tasks",
        "GET /api/v1/jobs/{name}/stages/{stage}/tasks",
        Access.READ,
        parameters=(
            Query("only", "The tasks to list.", TaskFilter, TaskFilter.ALL),
            FIRST,
            page_limit(100, LIMIT_MAX),
        ),
        returns=TaskList,
        errors=(409,),
    )
    async def _handle_list(self, request: web.Request) -> web.Response:
        """List a stage's tasks.

        The list shows each task's input, size, duration, records, output and last eight attempts.
        `only=failed` selects the tasks with a failed or lost attempt.

        Jobs that ran on release 0.1.0 have no task details. For jobs with more than 200,000 tasks,
        only the timeline is archived.
        """
        return json_response(
            await self.tasks(
                request.match_info["name"],
                parse_path_number(request, "stage"),
                only=request.query.get("only", "all"),
                first=query_int(request, "first", 0, most=NUMBER_MAX),
                limit=query_int(request, "limit", 100, least=1, most=LIMIT_MAX),
                mask=choose_mask(request),
            )
        )

    @Operation(
        "get_task_stacks",
        "GET /api/v1/jobs/{name}/stages/{stage}/tasks/{task}/stack",
        Access.READ,
        returns=StackList,
        errors=(409,),
    )
    async def _handle_stack(self, request: web.Request) -> web.Response:
        """Read the stack traces of a task's running attempts."""
        stage = parse_path_number(request, "stage")
        task = parse_path_number(request, "task")
        return json_response(await self.stacks(request.match_info["name"], stage, task))

    @Operation(
        "get_timeline",
        "GET /api/v1/jobs/{name}/timeline",
        Access.READ,
        returns=JobTimeline,
        errors=(409,),
    )
    async def _handle_timeline(self, request: web.Request) -> web.Response:
        """Read a job's timeline and task statistics.

        The timeline shows when each node ran each attempt, along with coordinator changes and
        environment builds. It also reports each stage's quantiles, unusually slow or large tasks,
        and the job's bottleneck. For large jobs, consecutive short attempts on one node are merged
        into a single span.
        """
        return json_response(await self.timeline(request.match_info["name"], choose_mask(request)))

    async def tasks(
        self,
        name: str,
        stage: int,
        *,
        only: str,
        first: int,
        limit: int,
        mask: Mask = mask_credentials,
    ) -> TaskList:
        """Return up to `limit` tasks of a stage that match `only`, starting at index `first`."""
        if only not in list(TaskFilter):
            raise errors.BadRequest(f"invalid only {only[:40]!r}: use {', '.join(TaskFilter)}")
        request = TasksRequest(name, stage, TaskFilter(only), first, limit)
        with translate_job_errors():
            page = await self._details.tasks(request)
        next_index = first + len(page.tasks)
        return TaskList(
            tasks=tuple(self._describe_task(task, mask) for task in page.tasks),
            total=page.total,
            next=next_index if page.tasks and next_index < page.total else -1,
        )

    async def stacks(self, name: str, stage: int, task: int) -> StackList:
        """Return the current stack trace of each running attempt of a task."""
        with translate_job_errors():
            page = await self._details.tasks(TasksRequest(name, stage, TaskFilter.ALL, task, 1))
        if not page.tasks:
            raise errors.NotFound(f"stage {stage} of job {name} has no task {task}")
        stacks = [
            StackView(
                stage=stage,
                task=task,
                attempt=attempt.number,
                node=self._name_of(attempt.node),
                started_at=attempt.since,
                text=await self._details.stack(name, attempt.node, attempt.number),
            )
            for attempt in page.tasks[0].attempts
            if not attempt.until
        ]
        return StackList(stacks=tuple(stacks))

    async def timeline(self, name: str, mask: Mask = mask_credentials) -> JobTimeline:
        """Return when each node ran a job's attempts, with statistics and the job's bottleneck."""
        with translate_job_errors():
            statistics = await self._details.read_statistics(name)
        diagnosis = diagnose(statistics, self._name_of)
        return JobTimeline(
            at=statistics.at,
            stages=tuple(
                self._describe_stage(statistics, number) for number in range(len(statistics.stages))
            ),
            spans=tuple(self._describe_span(statistics, span, mask) for span in statistics.spans),
            coordinators=tuple(
                CoordinatorChange(at=at, node=self._name_of(node))
                for at, node in statistics.coordinators
            ),
            slow=tuple(self._describe_outlier(statistics, task) for task in statistics.slow),
            builds=tuple(
                BuildView(node=self._name_of(node), started_at=since, finished_at=until)
                for node, since, until in statistics.builds
            ),
            diagnosis=Diagnosis(cause=diagnosis.cause, text=mask(diagnosis.text))
            if diagnosis
            else None,
            waiting=mask(describe_longest_wait(statistics)),
            usage=measure_usage(statistics),
        )

    def _describe_stage(self, statistics: JobStatistics, number: int) -> StageTimes:
        stage = statistics.stages[number]
        # Old archived jobs have only `statistics.slow`.
        slow = stage.slow or [task for task in statistics.slow if task.stage == number]
        return StageTimes(
            name=stage.name,
            started_at=stage.opened_at,
            tasks=stage.tasks,
            median_s=stage.median_s,
            median_bytes=stage.median_bytes,
            spread=_describe_spread(stage.spread) if stage.spread else None,
            slow=tuple(self._describe_outlier(statistics, task) for task in slow),
            large=tuple(self._describe_outlier(statistics, task) for task in stage.large),
        )

    def _describe_task(self, task: TaskDetail, mask: Mask) -> TaskView:
        attempts = tuple(self._describe_attempt(attempt, mask) for attempt in task.attempts)
        successful = [attempt for attempt in attempts if attempt.state is AttemptState.DONE]
        running = [attempt for attempt in attempts if attempt.state is AttemptState.RUNNING]
        candidates = running or successful  # A running attempt supersedes a successful one.
        current = candidates[-1] if candidates else None
        location = f" on {self._name_of(task.input_node)}" if task.input_node else ""
        return TaskView(
            task=task.number,
            state=TaskState(task.state),
            input=mask(task.input) + location,
            inputs=task.inputs,
            bytes_in=task.bytes_in,
            records_in=task.records_in,
            records_out=task.records_out,
            cpu_s=task.cpu_s,
            node=current.node if current else "",
            started_at=current.started_at if current else 0.0,
            finished_at=current.finished_at if current else 0.0,
            attempts=task.tries,
            history=attempts,
            results=task.results,
            outputs=task.outputs,
            bytes_out=task.bytes_out,
            labels=task.labels,
            scanned=task.scanned,
            share=task.share,
            sources=task.sources,
            made_by=task.made_by,
        )

    def _describe_attempt(self, attempt: TaskAttempt, mask: Mask) -> AttemptRecord:
        return AttemptRecord(
            attempt=attempt.number,
            node=self._name_of(attempt.node),
            started_at=attempt.since,
            finished_at=attempt.until,
            state=AttemptState(attempt.state),
            reason=mask(attempt.reason),
            backup=attempt.backup,
            timing=describe_timing(attempt.timing),
        )

    def _describe_span(self, statistics: JobStatistics, span: Span, mask: Mask) -> SpanView:
        return SpanView(
            node=self._name_of(span.node),
            started_at=span.since,
            finished_at=span.until,
            stage=statistics.stages[span.stage].name,
            task=span.task,
            state=AttemptState(span.state),
            attempts=span.attempts,
            failed=span.bad,
            reason=mask(span.reason),
            backup=span.backup,
            retry=span.retry,
            reruns=span.reruns,
            stage_number=span.stage,
            timing=describe_timing(span.timing),
        )

    def _describe_outlier(self, statistics: JobStatistics, task: SlowTask) -> SlowTaskView:
        stage = statistics.stages[task.stage]
        return SlowTaskView(
            stage=stage.name,
            task=task.task,
            node=self._name_of(task.node),
            duration_s=task.took_s,
            median_s=stage.median_s,
            running=task.runs,
            bytes_in=task.bytes_in,
            median_bytes=stage.median_bytes,
            backup=self._name_of(task.backup),
        )


def parse_path_number(request: web.Request, part: str) -> int:
    """Return the number of a stage or a task from a request's path. Raises BadRequest."""
    text = request.match_info[part]
    if not text.isdecimal() or len(text) > 9:
        raise errors.BadRequest(f"invalid {part}: use its number, counted from 0")
    return int(text)


def _describe_spread(spread: Spread) -> SpreadView:
    return SpreadView(
        tasks=spread.tasks,
        duration_s=_describe_quantiles(spread.took_s),
        bytes_in=_describe_quantiles(spread.bytes_in),
        records_in=_describe_quantiles(spread.records_in),
        bytes_out=_describe_quantiles(spread.bytes_out),
    )


def _describe_quantiles(values: Sequence[float]) -> Quantiles:
    return Quantiles(**dict(zip(Quantiles.__struct_fields__, values, strict=True)))
