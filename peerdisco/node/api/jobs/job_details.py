"""The routes for a job's errors, grouped by traceback, and for its inputs and options."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from aiohttp import web

from peerdisco.messages import GPU, JobSpec, RunOptions
from peerdisco.node.api.jobs.jobs import LIST_MAX, JobsApi, translate_job_errors
from peerdisco.node.api.masking import mask_credentials
from peerdisco.node.coordination.details.messages import DescriptionRequest
from peerdisco.node.coordination.details.reader import DetailReader
from peerdisco.spec.messages.stage_messages import PlanStep, StageSpec
from peerdisco.spec.reports.counters import JOIN_METHODS, ROWS, TIME, sum_counters
from peerdisco.spec.reports.error_groups import OTHERS, ErrorGroup
from peerdisco.spec.reports.timing import MICROSECONDS
from peerdisco.spec.variables import MASK_ONLY
from peerdisco_common.rest.job_details import (
    ErrorExample,
    ErrorGroups,
    ErrorGroupView,
    Failing,
    InputView,
    JobDescription,
    OptionView,
)
from peerdisco_common.rest.jobs import JobView, PlanStepView
from peerdisco_common.units import size, span
from peerdisco_common.urls import BLOB, FILE_VERSION
from peerdisco_webui.http.parameters import FIRST, page_limit
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int

URL_CHARACTERS_MAX = 300


class JobDetailsApi:
    """Describes the errors, inputs and options of running and finished jobs."""

    def __init__(self, jobs: JobsApi, details: DetailReader, name_of: Callable[[str], str]) -> None:
        self._jobs = jobs
        self._details = details
        self._name_of = name_of

    @Operation(
        "list_job_errors",
        "GET /api/v1/jobs/{name}/errors",
        Access.READ,
        returns=ErrorGroups,
        errors=(409,),
    )
    async def _handle_errors(self, request: web.Request) -> web.Response:
        """List a job's errors, grouped by traceback.

        This reports failed attempts, lost attempts and failed items, even for a successful job.
        Errors are grouped by stage, exception type and the last four stack frames. Each group
        contains a `count`, the first traceback, the affected nodes and the first ten tasks or
        items. A job has at most 20 groups, and a batch of items has at most three. Further errors
        are counted as "other errors". For jobs from releases before 0.3.0, `is_recorded` is false.
        """
        return json_response(await self.errors(await self._jobs.status(request.match_info["name"])))

    @Operation(
        "describe_job",
        "GET /api/v1/jobs/{name}/description",
        Access.READ,
        parameters=(FIRST, page_limit(100, LIST_MAX)),
        returns=JobDescription,
        errors=(409,),
    )
    async def _handle_description(self, request: web.Request) -> web.Response:
        """Read a job's options and one page of its inputs.

        The inputs appear as they were submitted, and the options that the cluster knows appear as
        strings. Functions and parameters are never included. For a query, `plan` lists each step
        with its rows and its time, and marks the steps that failed.
        """
        first = query_int(request, "first", 0, most=10**9)
        limit = query_int(request, "limit", 100, least=1, most=LIST_MAX)
        job = await self._jobs.status(request.match_info["name"])
        return json_response(await self.description(job, first=first, limit=limit))

    async def errors(self, job: JobView) -> ErrorGroups:
        """Return a job's failures, grouped by error.

        They include failed attempts, lost attempts and failed `map` calls.

        The most frequent errors come first, except that lost attempts come last.
        """
        with translate_job_errors():
            groups = await self._details.errors(job.name) if job.wire else None
        if groups is None:
            return ErrorGroups(is_recorded=False)
        views = sorted(map(self._describe_group, groups), key=lambda view: -view.count)
        views.sort(key=lambda view: view.failing is Failing.LOST)
        return ErrorGroups(groups=tuple(views))

    async def description(self, job: JobView, *, first: int, limit: int) -> JobDescription:
        """Return a job's options, and up to `limit` of its inputs, starting at index `first`."""
        request = DescriptionRequest(job.name, first, limit)
        with translate_job_errors():
            found = await self._details.description(request, is_served=job.wire > 0)
        spec = found.spec
        if spec is None:
            return JobDescription()
        return JobDescription(
            inputs=tuple(_describe_inputs(spec)),
            total=found.inputs,
            next=first + limit if first + limit < found.inputs else -1,
            options=tuple(
                OptionView(name=key, value=text) for key, text in _list_options(spec) if text
            ),
            output=spec.output,
            plan=tuple(_describe_plan(spec, job)),
            placeholders=found.placeholders,
            sql=mask_credentials("".join(step.sql for stage in spec.stages for step in stage.plan)),
        )

    def _describe_group(self, group: ErrorGroup) -> ErrorGroupView:
        nodes = sorted(group.nodes, key=lambda node_and_count: -node_and_count[1])
        return ErrorGroupView(
            failing=Failing(group.failing),
            message=mask_credentials(group.examples[0].message) if group.signature else OTHERS,
            count=group.count,
            traceback=mask_credentials(group.traceback),
            stage=group.stage,
            nodes=tuple((self._name_of(node), count) for node, count in nodes),
            examples=tuple(
                ErrorExample(
                    number=example.number,
                    message=mask_credentials(example.message),
                    node=self._name_of(example.node),
                    input=_mask_and_shorten(example.input),
                    record=example.record,
                    place=_mask_and_shorten(example.place),
                    value=_mask_and_shorten(example.value),
                    task=example.task,
                )
                for example in group.examples
            ),
            first_at=group.first_at,
            last_at=group.last_at,
        )


def _describe_plan(spec: JobSpec, job: JobView) -> Iterator[PlanStepView]:
    if job.stages and job.stages[0].operators:
        yield from job.stages[0].operators
        return
    counts = sum_counters(pair for stage in job.stages for pair in stage.step_counts.items())
    steps = [step for stage in spec.stages for step in stage.plan]
    times = [sum(counts.get(f"{number} {TIME}", 0) for number in step.operators) for step in steps]
    fused = _find_fused(steps, times)
    failed = _find_failed(steps, job)
    for index, (step, stage_name) in enumerate(zip(steps, _find_stages(steps, job), strict=True)):
        facts = {
            fact: counts[f"{number} {fact}"]
            for number in reversed(step.operators)
            for fact in (ROWS, *JOIN_METHODS)
            if f"{number} {fact}" in counts
        }
        yield PlanStepView(
            text=mask_credentials(step.text),
            inputs=step.inputs,
            rows=facts.get(ROWS),
            method=next((method for method in JOIN_METHODS if method in facts), ""),
            stage=stage_name,
            time_s=times[index] / MICROSECONDS or None,
            is_fused=index in fused,
            has_failed=step in failed,
        )


def _find_fused(steps: Sequence[PlanStep], times: Sequence[int]) -> set[int]:
    """Return the indexes of the steps that have no time, although a later step has run."""
    fused: set[int] = set()
    for index, step in reversed(list(enumerate(steps))):
        if times[index] or index in fused:
            fused.update(child for child in step.inputs if 0 <= child < index and not times[child])
    return fused


def _find_failed(steps: Sequence[PlanStep], job: JobView) -> list[PlanStep]:
    error = job.error
    if error is None:
        return []
    if error.steps:
        return [step for step in steps if any(number in error.steps for number in step.operators)]
    # A process that has crashed leaves only the name of its step, which may be ambiguous.
    named = [step for step in steps if f"the step '{step.text}' was" in error.message]
    return named if len(named) == 1 else []


def _find_stages(steps: Sequence[PlanStep], job: JobView) -> list[str]:
    """Return the name of the stage in which each step of a query plan ran.

    This may differ from the planned stage if an input was broadcast.

    A step ran in the first stage that counted it. An uncounted step ran with its consumer.
    """
    counted_in: dict[str, list[tuple[bool, int]]] = defaultdict(list)
    for position, stage in enumerate(job.stages):
        for counter, count in stage.step_counts.items():
            operator, _, fact = counter.partition(" ")
            if fact != TIME:
                counted_in[operator].append((count == 0, position))
    actual: dict[int, str] = {}
    for index, step in reversed(list(enumerate(steps))):
        counts = [entry for number in step.operators for entry in counted_in[str(number)]]
        if counts:
            actual[index] = job.stages[min(counts)[1]].name
        if index in actual:
            actual.update(dict.fromkeys(step.inputs, actual[index]))
    return [actual.get(index, step.stage) for index, step in enumerate(steps)]


def _describe_inputs(spec: JobSpec) -> Iterator[InputView]:
    for job_input in spec.listed_inputs():
        url = job_input.urls[0].partition(FILE_VERSION)[0] if job_input.urls else ""
        # Anyone who knows a blob's ID can read the blob, even without the token of its tag.
        is_protected = bool(spec.protected_tags or spec.temporary_tag) and url.startswith(BLOB)
        yield InputView(
            url="" if is_protected else _mask_and_shorten(url),
            origin=""
            if is_protected and BLOB in job_input.origin
            else _mask_and_shorten(job_input.origin),
            name=job_input.name,
            replicas=len(job_input.urls),
        )


def _mask_and_shorten(url: str) -> str:
    text = mask_credentials(url)
    return text if len(text) <= URL_CHARACTERS_MAX else f"{text[:URL_CHARACTERS_MAX]}…"


def _list_options(spec: JobSpec) -> Iterator[tuple[str, str]]:
    """Yield a job's options as (name, value) pairs. An option that is not set has the value ""."""
    options = spec.options
    reuse = spec.reuse
    for stage in spec.stages:
        yield f"stage {stage.name}", ", ".join(_list_stage_options(stage))
    yield "partitions", "auto" if spec.auto_partitions else str(spec.partitions or "")
    yield "sort", "total" if spec.by_ranges else ""
    yield "output", spec.output
    yield "output_format", spec.output_format
    yield "mode", spec.output_change.mode if spec.output_change else ""
    yield "save", "yes" if spec.save_results else ""
    yield "temporary", "yes" if spec.temporary else ""
    yield "retries", "" if options.retries is None else str(options.retries)
    yield "timeout", span(options.timeout_s) if options.timeout_s else ""
    yield "max_failed_inputs", f"{options.max_failed_inputs:g}" if options.max_failed_inputs else ""
    yield "max_bad_records", f"{options.max_bad_records:.15g}" if options.max_bad_records else ""
    yield "max_cores", str(options.max_cores or "")
    yield "priority", str(options.priority or "")
    yield from _list_resources(options)
    yield "backups", {None: "", True: "yes", False: "no"}[options.backups]
    yield "cache", span(reuse.cache_s) if reuse and reuse.recipes else ""
    yield "resume", reuse.resumes if reuse else ""
    yield "env", ", ".join(name for name, _ in options.env)
    yield (
        "secrets",
        ", ".join(name for variable, name in options.secrets if not variable.startswith(MASK_ONLY)),
    )
    yield "worker", spec.worker
    yield "python", "" if spec.worker else spec.python
    packages = spec.environment.lock.splitlines() if spec.environment else ()
    yield "packages", ", ".join(line.partition(" ")[0] for line in packages)
    libraries = dict.fromkeys(
        f"{library.name} {library.version}" for library in spec.libraries if library.name
    )
    yield "imports", ", ".join(libraries)


def _list_stage_options(stage: StageSpec) -> Iterator[str]:
    yield stage.grouping.value
    if stage.concurrent:
        yield "concurrent"
    yield from (f"{name} {value}" for name, value in _list_resources(stage) if value)


def _list_resources(options: RunOptions | StageSpec) -> Iterator[tuple[str, str]]:
    yield "cpus", str(options.cpus or "")
    yield "memory", size(options.memory_bytes) if options.memory_bytes else ""
    yield "gpus", f"{options.gpus / GPU:g}" if options.gpus else ""
    yield "labels", " ".join(options.labels or ())
