"""Lists what a read-only token may see of jobs, runs and schedules, and removes everything else.

A string, a mapping or bytes in a response is removed unless this module lists its field. Every REST
response to a read-only token passes through `redact`, and so does the data of its web pages.
"""

import dataclasses
import enum
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, cast

import msgspec
from aiohttp import web

from peerdisco.spec.reports.safe_texts import HIDDEN, redact_error, redact_event, redact_traceback
from peerdisco_common.rest import bad_records, job_details, jobs, runs, schedules, tasks, upkeep
from peerdisco_common.urls import HIDDEN_URL
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access, may_write
from peerdisco_webui.http.wire import JSON_VALUE

SHELL_FUNCTION = "sh"
"""The `function` of a job of `peerdisco map`, whose results include the commands' error output."""

_SAFE_MODULES = frozenset(
    f"peerdisco_common.rest.{module}"
    for module in "activity cache exports messages raft settings space upkeep".split()  # noqa: SIM905
)
"""The messages of these modules describe nodes and stored data, and quote no task."""

_SUMMARY = "name owner coordinator function subject query"
_SAFE_FIELDS: Mapping[type, str] = {
    jobs.JobSummary: _SUMMARY,
    jobs.JobView: f"{_SUMMARY} voters resume_obstacle resumes program schedule parent_run",
    jobs.JobPage: "next",
    jobs.JobResults: "results",
    jobs.StageView: "name grouping description decided step_counts",
    jobs.PlanStepView: "text method stage",
    jobs.AttemptView: "stage node",
    jobs.EventView: "node",
    jobs.ErrorView: "kind input node stage place",
    jobs.LossView: "node",
    jobs.CallsView: "function remember",
    jobs.DoneBatch: "failed",
    jobs.ResumableStages: "stages",
    job_details.ErrorGroupView: "stage nodes",
    job_details.ErrorExample: "node input place",
    job_details.JobDescription: "output sql",
    job_details.InputView: "url origin name",
    job_details.OptionView: "name value",
    bad_records.BadRecordView: "file stage",
    tasks.TaskView: "input node made_by",
    tasks.AttemptRecord: "node",
    tasks.SpanView: "node stage",
    tasks.SlowTaskView: "stage node backup",
    tasks.StageTimes: "name",
    tasks.CoordinatorChange: "node",
    tasks.BuildView: "node",
    tasks.SlotUsage: "stage text",
    tasks.JobTimeline: "waiting",
    tasks.StackView: "node text",
    runs.RunView: "jobs",
    runs.PurgedJob: "name outcome",
    schedules.ScheduleView: (
        "name command owner cron timezone when state paused problem program_tag held options "
        "dropped"
    ),
    schedules.ScheduledRunView: "name",
    schedules.HoldView: "name tables shrinking_table",
}
"""The fields that contain only names, peerdisco's own words, and a job's description."""

_HEAVY_KEY = re.compile(r"(?<=^The key ).*(?= has about )", re.DOTALL)
_BLOB_ID = re.compile(r"b3-[0-9a-f]{64}")
_POSITION = re.compile(r"([\w.-]+\.py:\d+)?")


def has_private_results(job: jobs.JobSummary) -> bool:
    """Return True if the blobs of a job's results contain exceptions or error output."""
    return job.items_failed > 0 or job.function == SHELL_FUNCTION


def _redact_events(texts: tuple[str, ...] | None) -> tuple[str, ...]:
    return tuple(dict.fromkeys(map(redact_event, texts or ())))


def _redact_job(job: jobs.JobView) -> dict[str, object]:
    results = ((HIDDEN_URL,),) * len(job.results) if has_private_results(job) else job.results
    return {
        "reason": redact_error(job.reason, job.error.traceback if job.error else ""),
        "results": results,
        # A task stores its bad records in the same blob as these values.
        "side_results": tuple(
            (key, HIDDEN_URL if job.bad_records else url) for key, url in job.side_results
        ),
        "forecasts": _redact_events(job.forecasts),
        "warnings": _redact_events(job.warnings),
        "task_warnings": _redact_events(job.task_warnings),
        "preparing": redact_event(job.preparing),
    }


def _redact_traced(error: jobs.ErrorView | job_details.ErrorGroupView) -> dict[str, object]:
    return {
        "message": redact_error(error.message, error.traceback),
        "traceback": redact_traceback(error.traceback),
    }


_SAFE_PARTS: Mapping[type, Callable[[Any], dict[str, object]]] = {
    jobs.JobView: _redact_job,
    jobs.JobSummary: lambda job: {"reason": redact_error(job.reason)},
    jobs.ErrorView: _redact_traced,
    jobs.EventView: lambda event: {"text": redact_event(event.text)},
    jobs.Said: lambda line: {"text": redact_event(line.text)},
    jobs.DoneBatch: lambda batch: {"url": HIDDEN_URL if batch.failed else batch.url},
    jobs.DoneBatches: lambda page: {"warnings": _redact_events(page.warnings)},
    job_details.ErrorGroupView: _redact_traced,
    job_details.ErrorExample: lambda example: {"message": redact_error(example.message)},
    bad_records.BadRecordView: lambda record: {
        "error": redact_error(record.error),
        "code": _POSITION.findall(record.code)[0],
    },
    tasks.AttemptRecord: lambda attempt: {"reason": redact_error(attempt.reason)},
    tasks.SpanView: lambda span: {"reason": redact_error(span.reason)},
    tasks.Diagnosis: lambda diagnosis: {"text": _HEAVY_KEY.sub(HIDDEN, diagnosis.text)},
    schedules.ScheduleView: lambda schedule: {"error": redact_error(schedule.error)},
    schedules.ScheduledRunView: lambda run: {"error": redact_error(run.error)},
    # Anyone who knows a blob's ID can download it, and this blob may be a purged job's.
    upkeep.CollectionView: lambda _: {"sample": ()},
}
"""For each message, a function that returns the safe parts of the fields that may quote a task."""


def redact[T](value: T) -> T:
    """Return a copy of a REST message with only what a read-only token may see."""
    return cast("T", _redact(value))


def _redact(value: Any) -> Any:
    kind = type(value)
    if isinstance(value, msgspec.Struct):
        fields = _SAFE_PARTS[kind](value) if kind in _SAFE_PARTS else {}
        if kind.__module__ not in _SAFE_MODULES:
            safe = _SAFE_FIELDS.get(kind, "").split()
            for name in value.__struct_fields__:
                if name not in fields:
                    fields[name] = (_hide_blobs if name in safe else _redact)(getattr(value, name))
        return msgspec.structs.replace(value, **fields)
    if isinstance(value, enum.Enum | int | float | None):
        return value
    if isinstance(value, tuple | list):
        return kind(_redact(item) for item in value if isinstance(item, msgspec.Struct | int))
    return value and HIDDEN if isinstance(value, str) else kind()


def _hide_blobs(value: object) -> object:
    """Remove the IDs of blobs from a description, since they would open a job's uploaded files."""
    return _BLOB_ID.sub("…", value) if isinstance(value, str) else value


def redact_for[T](request: web.Request, value: T) -> T:
    """Return what the sender of a request may see of a REST message."""
    return value if may_write(request) else redact(value)


def add_redaction(route: Route) -> Route:
    """Wrap a route, so that a read-only token receives only the safe parts of a REST message.

    Disco's routes have other formats, so they call `redact_for` themselves.
    """
    if route.access is not Access.READ or not route.path.startswith("/api/"):
        return route

    async def handle(request: web.Request) -> web.StreamResponse:
        response = await route.handler(request)
        if not may_write(request) and isinstance(response.get(JSON_VALUE), msgspec.Struct):
            cast("web.Response", response).body = msgspec.json.encode(redact(response[JSON_VALUE]))
        return response

    return dataclasses.replace(route, handler=handle)


class Redacting:
    """Wraps the asynchronous methods of a resource, so that they return only what is safe.

    Args:
        read_only: The methods that must be told, because they search or convert data themselves.
    """

    def __init__(self, resource: object, *read_only: str) -> None:
        self._resource = resource
        self._read_only = read_only

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self._resource, name)
        if name in self._read_only:
            method = partial(method, is_read_only=True)

        async def call(*arguments: object, **options: object) -> object:
            return redact(await method(*arguments, **options))

        setattr(self, name, call)  # Pages use the method as a key of their caches.
        return call
