"""REST: the errors of a job, grouped by traceback, and its inputs and options."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from aiohttp import web

from peerdisco.messages import GPU, JobSpec, RunOptions, StageSpec
from peerdisco.node.api.jobs.jobs import LIST_MAX, JobsApi, translated_jobs
from peerdisco.node.api.masking import masked
from peerdisco.node.coordination.details.messages import DescriptionRequest
from peerdisco.node.coordination.details.reader import DetailReader
from peerdisco.spec.counters import JOIN_METHODS, ROWS, summed
from peerdisco.spec.error_groups import OTHERS, ErrorGroup
from peerdisco.spec.variables import MASK_ONLY
from peerdisco_common.rest.job_details import (
    ErrorExample,
    ErrorGroups,
    ErrorGroupView,
    Failing,
    InputView,
    JobDescription,
    OptionView,
    PlanStepView,
)
from peerdisco_common.rest.jobs import JobView
from peerdisco_common.units import size, span
from peerdisco_common.urls import BLOB
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int

URL_CHARACTERS_MAX = 300


class JobDetailsApi:
    """The errors, inputs and options of jobs."""

    def __init__(self, jobs: JobsApi, details: DetailReader, name_of: Callable[[str], str]) -> None:
        self._jobs = jobs
        self._details = details
        self._name_of = name_of

    def routes(self) -> tuple[Route, ...]:
        job = "/api/v1/jobs/{name}"
        return (
            Route("GET", f"{job}/errors", self._errors, Access.READ),
            Route("GET", f"{job}/description", self._description, Access.READ),
        )

    async def _errors(self, request: web.Request) -> web.Response:
        return json_response(await self.errors(await self._jobs.status(request.match_info["name"])))

    async def _description(self, request: web.Request) -> web.Response:
        first = query_int(request, "first", 0, most=10**9)
        limit = query_int(request, "limit", 100, least=1, most=LIST_MAX)
        job = await self._jobs.status(request.match_info["name"])
        return json_response(await self.description(job, first=first, limit=limit))

    async def errors(self, job: JobView) -> ErrorGroups:
        """A job's failed and lost attempts and its failed items, in groups; also after its end."""
        with translated_jobs():
            groups = await self._details.errors(job.name) if job.wire else None
        if groups is None:
            return ErrorGroups(is_recorded=False)
        views = sorted(map(self._group, groups), key=lambda one: -one.count)
        views.sort(key=lambda one: one.failing is Failing.LOST)
        return ErrorGroups(groups=tuple(views))

    async def description(self, job: JobView, *, first: int, limit: int) -> JobDescription:
        """The options of a job, and its inputs from number `first` on."""
        request = DescriptionRequest(job.name, first, limit)
        with translated_jobs():
            found = await self._details.description(request, is_served=job.wire > 0)
        if (spec := found.spec) is None:
            return JobDescription()
        return JobDescription(
            inputs=tuple(_inputs(spec)),
            total=found.inputs,
            next=first + limit if first + limit < found.inputs else -1,
            options=tuple(OptionView(name=key, value=text) for key, text in _options(spec) if text),
            output=spec.output,
            plan=tuple(_plan(spec, job)),
            placeholders=found.placeholders,
        )

    def _group(self, group: ErrorGroup) -> ErrorGroupView:
        nodes = sorted(group.nodes, key=lambda one: -one[1])
        return ErrorGroupView(
            failing=Failing(group.failing),
            message=masked(group.examples[0].message) if group.signature else OTHERS,
            count=group.count,
            traceback=masked(group.traceback),
            stage=group.stage,
            nodes=tuple((self._name_of(node), count) for node, count in nodes),
            examples=tuple(
                ErrorExample(
                    number=one.number,
                    message=masked(one.message),
                    node=self._name_of(one.node),
                    input=_public(one.input),
                    record=one.record,
                    place=_public(one.place),
                )
                for one in group.examples
            ),
            first_at=group.first_at,
            last_at=group.last_at,
        )


def _plan(spec: JobSpec, job: JobView) -> Iterator[PlanStepView]:
    counts = summed(pair for stage in job.stages for pair in stage.step_counts.items())
    for step in (step for stage in spec.stages for step in stage.plan):
        facts = {
            fact: counts[f"{number} {fact}"]
            for number in reversed(step.operators)
            for fact in (ROWS, *JOIN_METHODS)
            if f"{number} {fact}" in counts
        }
        yield PlanStepView(
            text=masked(step.text),
            inputs=step.inputs,
            rows=facts.get(ROWS),
            method=next((method for method in JOIN_METHODS if method in facts), ""),
        )


def _inputs(spec: JobSpec) -> Iterator[InputView]:
    for one in spec.listed_inputs():
        url = one.urls[0] if one.urls else ""
        # Whoever knows the id of a blob can read it, also without a right to the tag that lists it.
        is_guarded = bool(spec.protected_tags or spec.temporary_tag) and url.startswith(BLOB)
        yield InputView(
            url="" if is_guarded else _public(url),
            origin="" if is_guarded and BLOB in one.origin else _public(one.origin),
            name=one.name,
            replicas=len(one.urls),
        )


def _public(url: str) -> str:
    """A URL or a display name without credentials, and not too long."""
    text = masked(url)
    return text if len(text) <= URL_CHARACTERS_MAX else f"{text[:URL_CHARACTERS_MAX]}…"


def _options(spec: JobSpec) -> Iterator[tuple[str, str]]:
    """The options of a job as names and values; an empty value is left out."""
    options, reuse, environment = spec.options, spec.reuse, spec.environment
    for stage in spec.stages:
        yield f"stage {stage.name}", ", ".join(_traits(stage))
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
    yield from _resources(options)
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
    packages = environment.lock.splitlines() if environment else ()
    yield "packages", ", ".join(line.partition(" ")[0] for line in packages)
    libraries = dict.fromkeys(f"{one.name} {one.version}" for one in spec.libraries if one.name)
    yield "imports", ", ".join(libraries)


def _traits(stage: StageSpec) -> Iterator[str]:
    yield stage.grouping.value
    if stage.concurrent:
        yield "concurrent"
    yield from (f"{name} {value}" for name, value in _resources(stage) if value)


def _resources(asked: RunOptions | StageSpec) -> Iterator[tuple[str, str]]:
    yield "cpus", str(asked.cpus or "")
    yield "memory", size(asked.memory_bytes) if asked.memory_bytes else ""
    yield "gpus", f"{asked.gpus / GPU:g}" if asked.gpus else ""
    yield "labels", " ".join(asked.labels or ())
