"""Runs jobs as a user does, and compares their results with the expected results.

See rule J1 in `simulations/RULES.md`.

A submission is retried at any node until it is acknowledged, and all retries refer to the same job.
While the job runs, the client reads its status from any node. The results must equal those of a
single-process run, record for record. A job may fail only because of its own code or a fault.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from io import BytesIO
from itertools import chain
from typing import Any
from urllib.parse import quote

from msgspec.structs import replace

from peerdisco.dataflow import read_records
from peerdisco.jobpack import PYTHON, build, parse, replace_spec
from peerdisco.messages import WIRE, JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_common.rest.jobs import JobState, JobView, OutputView, Submitted
from peerdisco_common.urls import JOB, blob_id, raw_url
from peerdisco_sim.rules.histories import JobHistory
from peerdisco_sim.rules.job_model import ACTIVE, UNKNOWN, GetStatus, Kill, Purge, Submit
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.excuses import destroys_data, hides_data, is_excused, says_changed
from peerdisco_sim.run.stored import has_intact
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.work import API, Work
from peerdisco_sim.world.libraries import ALL

OWNER = "simulation"
SUBMIT_TIMEOUT_S = 150.0
WATCH_TIMEOUT_S = 150.0
WAIT_S = 5.0
RUN_S_MAX = 400.0
RESULT_TIMEOUT_S = 120.0
"""How long a client retries a result that faults have made unreachable."""
RESULT_PAUSE_S = 0.2
READ_S = 3.0
"""How long one read is retried: even without faults, a lossy network may fail a connection."""

GIVEN_UP = "was abandoned"
"""The error text of a node that has abandoned an incomplete submission, after a minute."""
NAMES_MAX = 3
"""An abandoned job is resubmitted under a new name; this is the maximum number of names."""
VERSIONS_MAX = 20
"""The maximum number of versions of temporary results that one reader tries."""


class _Changed(Exception):
    """Raised when temporary results were recomputed and differ from the earlier ones."""


@dataclass(frozen=True, slots=True)
class FinishedJob:
    """A job that succeeded, with its results.

    Attributes:
        view: The final status that its user got.
        records: The records of each result, in order.
    """

    view: JobView
    records: tuple[tuple[Any, ...], ...] = ()
    urls: tuple[str, ...] = ()


class JobRunner:
    """Runs and checks jobs for one workload. `taken` lists the acknowledged jobs' names."""

    def __init__(self, work: Work, client: Client) -> None:
        self.taken: list[str] = []
        self._work = work
        self._client = client

    async def run(
        self, name: str, program: SampleProgram, *, inputs: tuple[tuple[str, ...], ...] = ()
    ) -> FinishedJob | None:
        """Run a program as a job, wait for its end, and check its results.

        Returns None if the job has no readable result.
        """
        began = self._work.now
        name = await self.submit(name, program, inputs=inputs)
        if not name:
            return None
        view = await self.wait(name)
        if view is None:
            return None
        self._work.operations += 1
        if view.state is JobState.DEAD or program.fails:
            self.judge_death(view, program, began)
            return None
        finished = await self._fetch_newest(view)
        if finished is not None:
            self._judge(finished, program)
            await self._judge_side_results(view, program)
        return finished

    async def submit(
        self, name: str, program: SampleProgram, *, inputs: tuple[tuple[str, ...], ...] = ()
    ) -> str:
        """Submit a job, retrying until it is acknowledged, and return its name.

        Returns "" if no node has accepted the job.
        """

        async def pack(alias: str) -> bytes:
            return _build_pack(alias, program, inputs)

        return await self.submit_pack(name, pack)

    async def submit_pack(self, name: str, pack_for: Callable[[str], Awaitable[bytes]]) -> str:
        """Submit a job like `submit`, calling `pack_for(name)` to build its job pack."""
        for number in range(NAMES_MAX):
            alias = f"{name}-again{number}" if number else name
            pack = await pack_for(alias)
            history = self.history(alias)
            asked = history.began(self._client.name, self._work.now, Submit())
            try:
                response = await self._client.call(
                    "POST",
                    f"{API}/jobs",
                    Submitted,
                    body=pack,
                    timeout_s=25.0,
                    retry_for_s=SUBMIT_TIMEOUT_S,
                    repeatable=True,
                )
            except Refused as error:
                if GIVEN_UP in str(error):
                    continue
                self._work.wrong("J1 job refused", f"{alias}: {error}")
                return ""
            except ClientError as error:
                self._work.timed_out(f"submitting {alias}", error)
                return ""
            history.ended(asked, self._work.now, None)
            if response.name != alias:
                self._work.wrong("J1 wrong name", f"{response.name} for {alias}")
            self.taken.append(alias)
            return alias
        self._work.wrong("J5 job never accepted", f"{name} was given up {NAMES_MAX} times")
        return ""

    async def wait(self, name: str) -> JobView | None:
        """Wait for a job to end and return its status, or report a violation and return None."""
        view: JobView | None = None
        end = self._work.now + RUN_S_MAX
        while view is None or not view.state.is_final:
            since = 0 if view is None else view.version
            try:
                view = await self.look(name, since, retry_for_s=WATCH_TIMEOUT_S)
            except Refused as error:
                self._work.wrong("J5 job lost", f"{name}: {error}")
                return None
            except ClientError as error:
                self._work.timed_out(f"watching {name}", error)
                return None
            if self._work.now > end:
                self._work.wrong("J3 not ended", f"{name} after {RUN_S_MAX:.0f} s: {view.stages}")
                return None
        return view

    async def look(self, name: str, since: int, *, retry_for_s: float) -> JobView:
        """Long-poll for a job status newer than `since`, and record it in the job's history.

        The history is checked for linearizability (R7). The response may be delayed, so it can show
        the state at any time since the request. Raises ClientError.
        """
        history = self.history(name)
        asked = history.began(self._client.name, self._work.now, GetStatus())
        path = f"{API}/jobs/{name}?since={since}&wait_s={WAIT_S:.0f}"
        try:
            view = await self._client.call(
                "GET", path, JobView, timeout_s=WAIT_S + 15.0, retry_for_s=retry_for_s
            )
        except ClientError as error:
            if isinstance(error, Refused) and error.status == 404:
                history.ended(asked, self._work.now, UNKNOWN)
            else:
                history.failed(asked)
            raise
        history.ended(asked, self._work.now, view.state.value if view.state.is_final else ACTIVE)
        return view

    def history(self, name: str) -> JobHistory:
        history = self._work.arena.histories.setdefault(f"job {name}", JobHistory())
        assert isinstance(history, JobHistory)
        return history

    async def end(self, name: str, *, purge: bool) -> bool:
        """Kill or purge a job, and return True if the request was acknowledged.

        If that is never acknowledged, report a violation.
        """
        method, path = ("DELETE", f"/jobs/{name}") if purge else ("POST", f"/jobs/{name}/kill")
        history = self.history(name)
        actions = (Kill(), Purge()) if purge else (Kill(),)
        asked = [history.began(self._client.name, self._work.now, action) for action in actions]
        try:
            await self._client.request(
                method, f"{API}{path}", timeout_s=40.0, retry_for_s=120.0, repeatable=True
            )
        except ClientError as error:
            self._work.timed_out(f"ending {name}", error)
            return False
        self._work.operations += 1
        for number in asked:
            history.ended(number, self._work.now, None)
        return True

    async def _fetch_newest(self, view: JobView) -> FinishedJob | None:
        """Fetch all results, starting again with new URLs if temporary ones change."""
        for _ in range(VERSIONS_MAX):
            try:
                return await self.fetch(view)
            except _Changed:
                if (newer := await self.wait(view.name)) is None:
                    return None
                view = newer
        self._work.wrong("J1 results keep changing", view.name)
        return None

    async def fetch(self, view: JobView) -> FinishedJob | None:
        """Read the records of all results, or return None if a result cannot be read."""
        urls = tuple(url for (url,) in view.results)
        records = []
        for url in urls:
            body = await self.blob(view.name, url)
            if body is None:
                return None
            records.append(tuple(read_records(BytesIO(body))))
        return FinishedJob(view, tuple(records), urls)

    async def blob(self, job: str, url: str) -> bytes | None:
        """Read one result of a ready job, retrying only if faults explain a failure."""
        end = self._work.now + RESULT_TIMEOUT_S
        arena = self._work.arena
        is_kept = url.startswith(JOB)
        while True:
            # A kept output has one copy, which any fault since it was made may have destroyed.
            since = self.history(job).known()[0].call if is_kept else self._work.now
            try:
                return await self._read(url)
            except ClientError as error:
                if is_kept and self._has_changed(str(error)):
                    raise _Changed from error
                if is_kept:
                    is_gone = isinstance(error, Refused)
                else:
                    is_gone = not self._is_on(arena.core or arena.cluster.names, url)
                    if is_gone and destroys_data(arena.recorder.events):
                        return None  # both copies were lost, by corruption and with a machine
                if is_gone or not hides_data(arena.recorder.events, since):
                    self._work.wrong("J1 result not there", f"{job}: {url}: {error}")
                    return None
                if self._work.now > end:
                    rule = "J1 output not recomputed" if is_kept else "J1 result unreadable"
                    self._work.wrong(rule, f"{job}: {url}: {error}")
                    return None
            self._client.avoid()
            await asyncio.sleep(RESULT_PAUSE_S)

    async def _read(self, url: str) -> bytes:
        """Read the bytes of a result.

        Raises ClientError if that fails. It does so without retrying if a node says that the result
        does not exist.
        """
        path = f"{API}/blobs/{blob_id(url)}"
        if url.startswith(JOB):  # a kept output may have moved to another node
            lookup = f"{API}/outputs?url={quote(url, safe='')}"
            path = (await self._client.call("GET", lookup, OutputView, retry_for_s=READ_S)).path
        return (await self._client.request("GET", path, retry_for_s=READ_S)).body

    def _has_changed(self, message: str) -> bool:
        """Return True if `message` says that a job's outputs changed, and the job's log agrees."""
        return any(
            says_changed(str(event.data["job"]), message)
            for event in self._work.arena.recorder.events
            if event.kind == "job" and event.data["what"] == "changed"
        )

    def _is_on(self, machines: Sequence[str], url: str) -> bool:
        """Return True if any of the machines has an intact copy of the blob on disk."""
        cluster = self._work.arena.cluster
        return any(has_intact(cluster.node(name), blob_id(url)) for name in machines)

    # -- judging -----------------------------------------------------------------------------

    def _judge(self, finished: FinishedJob, program: SampleProgram) -> None:
        actual = Counter(record for result in finished.records for record in result)
        if actual != program.truth:
            lost = program.truth - actual
            extra = actual - program.truth
            detail = (
                f"{finished.view.name}: {actual.total()} records for {program.truth.total()}, "
                f"lost {list(lost.items())[:2]}, extra {list(extra.items())[:2]}"
            )
            self._work.wrong("J1 wrong result", detail)
        if not program.temporary and finished.view.tasks_done != finished.view.tasks:
            self._work.wrong("J1 wrong totals", f"{finished.view.name}: {finished.view.stages}")
        if not program.ordered:
            return
        is_whole = program.is_total or program.is_listed_in_order
        results = [tuple(chain(*finished.records))] if is_whole else finished.records
        for result in results:
            keys = [key for key, _ in result]
            if keys != sorted(keys):
                self._work.wrong("J1 not sorted", finished.view.name)

    async def _judge_side_results(self, view: JobView, program: SampleProgram) -> None:
        """Check that the values which each task has stored with `put` are present exactly once."""
        actual: dict[str, bytes] = {}
        for url in dict.fromkeys(url for _, url in view.side_results):
            body = await self.blob(view.name, url)
            if body is None:
                return
            actual.update(read_records(BytesIO(body)))
        if actual != program.side_results:
            detail = f"{view.name}: {actual} for {program.side_results}"
            self._work.wrong("J1 wrong side results", detail)

    def judge_death(self, view: JobView, program: SampleProgram, began: float) -> None:
        """Check that a job has failed for the right reason.

        A job with broken code must fail. Any other job may fail only because of injected faults.
        """
        error = view.error
        if view.state is not JobState.DEAD:
            self._work.wrong("J3 not failed", f"{view.name} is {view.state}, its code is broken")
        elif error is None:
            self._work.wrong("J3 died without a cause", view.name)
        elif program.fails and error.kind == "user":
            if program.fails.strip() not in f"{error.message} {error.traceback}":
                detail = f"{view.name} failed with {error.message!r}, not {program.fails!r}"
                self._work.wrong("J3 wrong cause", detail)
        elif program.unable and "can run on no node" in error.message:
            # Only faults can hide the other nodes, and a job that has begun waits for them.
            may_be_alone = bool(self._work.arena.cluster.faults) and not view.stages[0].done
            if program.unable != ALL and not may_be_alone:
                self._work.wrong(
                    "J3 failed although a node is able", f"{view.name}: {error.message}"
                )
        elif self._has_changed(error.message):
            pass  # the job read another job's temporary results, which changed
        elif not is_excused(error, self._work.arena.recorder.events, began):
            detail = f"{view.name}: {error.kind}: {error.message}"
            self._work.wrong("J3 failed without a fault", detail)


def _build_pack(name: str, program: SampleProgram, inputs: tuple[tuple[str, ...], ...]) -> bytes:
    stages = [*(program.stages or (StageSpec("map", Grouping.SPLIT),))]
    if program.has_reduce and not program.stages:
        stages.append(StageSpec("reduce", Grouping.GROUP_LABEL))
    is_new = (
        program.unable or program.stages or program.is_total or program.options.backups is not None
    )
    spec = JobSpec(
        name=name,
        owner=OWNER,
        stages=tuple(stages),
        inputs=inputs or tuple((raw_url(text),) for text in program.texts),
        input_names=program.input_names,
        file_groups=program.file_groups,
        partitions=program.partitions,
        python=PYTHON,
        wire=WIRE
        if is_new or program.auto_partitions or any(url.startswith(JOB) for url, *_ in inputs)
        else 1,
        auto_partitions=program.auto_partitions,
        by_ranges=program.is_total,
        temporary=program.temporary,
        options=program.options,
        reuse=program.reuse,
        resumable_s=program.resumable_s,
        libraries=program.libraries,
        environment=program.environment,
        output=str(program.functions.get("output", "")),
        output_format=str(program.functions.get("output_format", "")),
        output_change=program.output_change,
    )
    data = build(spec, program.functions)
    if not program.is_small_sql:
        return data
    pack = parse(data)
    return replace_spec(data, pack, replace(pack.spec, is_small_sql=True))
