"""`Job`, which submits a MapReduce job and gives access to its status and results.

A job can be submitted to any node and queried through any other. The client chooses the job's name,
so repeating a submission is harmless. `peerdisco/spec/job_options.py` describes the options, and
`jobs/planning.py` and `jobs/packing.py` turn them into a job pack.
"""

import math
import re
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Literal, Self

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import (
    BadJob,
    JobError,
    NotFound,
    PeerdiscoError,
    Refused,
    StillRunning,
)
from peerdisco.client.jobs.bad_records import BadRecords, skipping_warnings
from peerdisco.client.jobs.future import POLL_S, Future, JobHost, Outages, follow
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.jobs.kept_files import announce_files, fetch_files, rescue_files
from peerdisco.client.jobs.left_running import announce_interrupt, how_to_stop, try_to_kill
from peerdisco.client.jobs.links import link_to_job
from peerdisco.client.jobs.output import check_output
from peerdisco.client.jobs.packing import build_pack, build_worker_pack
from peerdisco.client.jobs.planning import JobPlan, plan_job, takes_job_options
from peerdisco.client.jobs.progress import (
    Show,
    display,
    reuse_tally,
    show_forecasts,
    show_new,
    show_printed,
    show_warnings,
    why_nothing_resumed,
)
from peerdisco.client.jobs.receipts import Receipt, find_skipped_inputs
from peerdisco.client.jobs.records import Records
from peerdisco.client.jobs.side_results import SideResultReader
from peerdisco.client.names import input_tag, unique_job_name
from peerdisco.client.packages.submitting import Packages
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.results import ResultUrls
from peerdisco.client.simulating import check_write, refuse_if_simulating
from peerdisco.client.steps.appends import note_addition
from peerdisco.client.steps.current import Parts, Steps, current_run
from peerdisco.client.submitting.stages import Pipeline
from peerdisco.client.tracebacks import with_short_traceback
from peerdisco.spec.job_options import DISCO_PACK
from peerdisco.spec.table_changes import APPEND
from peerdisco.spec.writing import written_output
from peerdisco.worker.process.waits import WAITS
from peerdisco_common.rest.jobs import JobState, JobView

if TYPE_CHECKING:
    import pstats

    from peerdisco.client.jobs.inline import InlineJob

PAUSE_S = 0.05
"""Pause between two status requests while progress is shown."""
REFUSALS = range(400, 500)
"""The HTTP statuses that prove that a submission created no job. After others, a job may exist."""
type Streams = Callable[..., Any] | Sequence[Callable[..., Any]]
type ByInput = Callable[..., Any] | Mapping[str, Callable[..., Any] | None]
"""A function for all inputs, or a mapping from the names in `inputs` to functions."""


class Job(Future):
    """A MapReduce job. After `run`, the job is also a future of its results.

    Args:
        name: The full name of an existing job, or the name prefix of a new job. The default is the
            name of the class.
        peer: The `host:port` of any node, or a client string. See `connect` for the default.

    Example:
        >>> from peerdisco import Job
        >>> from peerdisco.functions import sum_reduce
        >>> def split_words(line, params):
        ...     for word in line.split():
        ...         yield word, 1
        >>> job = Job().run(input=["raw://to be or not to be"], map=split_words, reduce=sum_reduce)
        >>> sorted(job.result())
        [('be', 2), ('not', 1), ('or', 1), ('to', 2)]
    """

    _inline_job: InlineJob | None = None
    _run_arguments: dict[str, Any] | None = None
    """The arguments of `run`, if this object has submitted the job."""
    _final_status: JobView | None = None
    """The status with which `wait` last saw the job succeed."""
    _has_shown_messages = False
    _shown_forecasts: tuple[str, ...] = ()
    _known_side_results: SideResultReader | None = None
    _output = _reported_files = ""
    _is_disposable = False
    """Whether Ctrl-C kills the job, because nobody else could use its result."""
    _rows_job: Job | None = None
    """The earlier job that has computed the rows, if this job only commits them."""
    _receipt: Receipt | None = None

    def __init__(self, name: str | None = None, peer: Peer = None) -> None:
        self.name = name or type(self).__name__
        self._peer = peer

    @property
    def cluster(self) -> Cluster:
        """The cluster that the job belongs to."""
        if self._inline_job is not None:
            return self._inline_job.cluster
        self._peer = connect(self._peer)
        return self._peer

    @property
    def _job_host(self) -> JobHost:
        return self._inline_job or self.cluster

    @property
    def _is_submitted_here(self) -> bool:
        return self._run_arguments is not None

    @takes_job_options
    def run(  # noqa: PLR0913, RUF100 - the parameters of a Disco job
        self,
        *,
        input: Iterable[Input] = (),  # noqa: A002 - Disco's name
        inputs: Mapping[str, Input | Iterable[Input]] | None = None,
        map: ByInput | None = None,  # noqa: A002 - Disco's name
        reduce: Callable[..., Any] | None = None,
        partitions: int | Literal["auto"] | None = 1,
        params: Any = None,
        combiner: Callable[..., Any] | None = None,
        partition: Callable[..., int] | None = None,
        sort: bool | Literal["total"] = False,
        map_reader: ByInput | None = None,
        map_init: Callable[..., Any] | None = None,
        reduce_reader: ByInput | None = None,
        reduce_init: Callable[..., Any] | None = None,
        save_results: bool = False,
        save: bool = False,
        owner: str = "",
        encoding: str | None = None,
        isolated: bool = False,
        pipeline: Pipeline | None = None,
        map_input_stream: Streams = (),
        map_output_stream: Streams = (),
        reduce_input_stream: Streams = (),
        reduce_output_stream: Streams = (),
        required_files: Iterable[str] | Mapping[str, bytes] = (),
        required_modules: Iterable[str] = (),
        profile: bool = False,
        status_interval: int = 0,
        temporary: bool = False,
        schemes: Mapping[str, Callable[[str], BinaryIO]] | None = None,
        split_size: int | str | None = None,
        runner: Literal["inline"] | None = None,
        retries: int | None = None,
        retry_on: Iterable[type[Exception]] = (),
        timeout: float | None = None,
        memory: int | str | None = None,
        max_failed_inputs: float | None = None,
        max_bad_records: float | None = None,
        max_cores: int | None = None,
        priority: int | None = None,
        output: str | None = None,
        mode: Literal["replace", "append"] | None = None,
        output_format: Literal["parquet", "csv", "jsonl", "text"] | None = None,
        output_columns: Sequence[str] | None = None,
        row_group_rows: int | None = None,
        backups: bool | None = None,
        cpus: int | None = None,
        gpus: float | None = None,
        labels: str | Collection[str] | None = None,
        packages: Collection[str | Path] | str | Path | None = None,
        wheels: bool | str | Path | None = None,
        cache: bool | str = False,
        cache_for: float | None = None,
        resume: Job | str | None = None,
        recompute_from: str | None = None,
        resumable_for: float | None = None,
        secrets: Collection[str] | Mapping[str, str] | None = None,
        env: Mapping[str, str] | None = None,
        group_files: bool = False,
    ) -> Self:
        """Submit the job under a new unique name, and return the job without waiting for results.

        The call returns once the cluster has stored the job durably. If you omit an option that
        Disco also has, the job's attribute with the same name is used. The defaults of `retries`,
        `timeout`, `memory` and `max_failed_inputs` come from the `coordination.job.*` settings of
        the node that accepts the job.

        Raises:
            BadInput, BadJob, TypeError: An input or an option is invalid. Nothing was submitted.
            NoCluster, Unavailable, Refused: The cluster is unreachable or rejected the job.
        """
        return self._submit_job({name: value for name, value in locals().items() if name != "self"})

    def run_worker(
        self,
        program: str | Path,
        *,
        input: Iterable[Input],  # noqa: A002 - as of run
        stages: Mapping[str, str] = {"map": "split", "reduce": "group_label"},
        files: Iterable[str | Path] = (),
        environment: Mapping[str, str] = {},
        save_results: bool = False,
        cache: bool | str = False,
        secrets: Collection[str] | Mapping[str, str] | None = None,
    ) -> Self:
        """Submit a job whose tasks are run by an executable that is written in any language.

        The executable must implement the protocol in `docs/worker-protocol.md`. This method returns
        the job, and raises the same exceptions as `run`.

        Args:
            program: The path of the executable.
            input: The local files, tags or URLs that the job reads.
            stages: A mapping from the name of each stage to the grouping of its inputs.
            files: Files to copy into the program's working directory.
            environment: Environment variables for the program.
            save_results: Whether to keep the results under the tag `disco:results:<job>`.
            cache: Whether to reuse earlier outputs if the program, files and input are unchanged.
            secrets: Secrets to pass to the program as environment variables, as for `run`.
        """
        pack = build_worker_pack(program, stages, files, environment)
        options = {"input": input, "save_results": save_results, "cache": cache}
        return self._submit_job({**options, "secrets": secrets, DISCO_PACK: pack})

    def _submit_job(self, arguments: dict[str, Any]) -> Self:
        return self._submit_as(unique_job_name(self.name.partition("@")[0]), arguments)

    @with_short_traceback
    def _submit_as(self, name: str, arguments: dict[str, Any]) -> Self:
        self._inline_job = None
        self._output = written_output.shown(str(arguments.get("output") or ""))
        check_write(self._output)
        if arguments.get("runner") == "inline":
            from peerdisco.client.jobs.inline import InlineJob  # imports the worker's code

            if self._output or arguments.get("output_change"):
                refuse_if_simulating()
            if self._output and current_run():
                raise BadJob(
                    f"an inline job would write {self._output} twice if this run restarted. "
                    "Remove runner='inline' from the job"
                )
            self._inline_job = InlineJob(self._peer, name, arguments)
            self.name = name
            self._shown_forecasts = ()
            return self
        plan = plan_job(arguments)
        if plan.values.get("mode") == APPEND:
            note_addition(plan.values["output"])

        def describe() -> Parts:
            from peerdisco.client.jobs.job_requests import describe_job  # only runs load it

            return describe_job(self.cluster, plan)

        cluster = self.cluster
        try:
            self.name = Steps.current.submit_job(
                name, describe, lambda: _upload_and_submit(cluster, name, plan), cluster
            )
        except KeyboardInterrupt:
            if self._is_disposable:
                try_to_kill(cluster, name)
            raise
        self._run_arguments = arguments
        self._has_shown_messages = False
        self._shown_forecasts = ()
        WAITS.submitted(self.name)
        return self

    def wait(
        self, show: Show = None, timeout: float | None = None, poll_interval: float = POLL_S
    ) -> ResultUrls:
        """Wait until the job ends, and return the result URLs to pass to `result_iterator`.

        If the cluster becomes unreachable, the call keeps waiting until the cluster is back.

        Args:
            show: Whether to show progress. Pass `"nocolor"` for plain lines or `"json"` for JSON.
                The default comes from `PEERDISCO_SHOW`.
            timeout: The maximum time to wait, in seconds. None sets no limit, and 0 does not wait.
            poll_interval: How long a node may keep one status request open, in seconds.

        Raises:
            JobError: The job failed, was killed, or has no result for one of its items. The error
                contains the traceback from the node.
            TimedOut: The job is still running after `timeout` seconds.
            NoCluster, Unavailable: The cluster is unreachable when the timeout expires. For a job
                that another program submitted, a failed first request also raises these errors.
        """
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        outages = Outages(self.name, is_known=self._is_submitted_here)
        if timeout is not None and self._is_submitted_here and current_run():
            # A restarted run must time out again, although the job has ended by then.
            action = f"wait for the job {self.name}"
            if not Steps.current.read(action, dict, lambda: self._ends_by(deadline)):
                raise StillRunning(f"job {self.name} is still running after {timeout} s")
        with self._noting_interrupts(), display(show, self._job_host) as progress:
            is_shown = progress is not None
            poll_s = min(poll_interval, progress.poll_s) if progress else poll_interval
            for job in follow(self._job_host, outages, is_shown, deadline, poll_s):
                if progress is not None:
                    progress.update(job)
                show_forecasts(job, self._shown_forecasts)
                skipping = skipping_warnings(job, has_command=not self._job_host.ends_with_us)
                show_new(job.name, skipping, self._shown_forecasts)
                self._shown_forecasts = (*job.forecasts, *job.warnings, *skipping)
                if job.state.is_final:
                    break
                if time.monotonic() >= deadline:
                    waited = f" after {timeout} s" if timeout else ""
                    raise StillRunning(f"job {self.name} is still running{waited}")
                if is_shown:
                    time.sleep(PAUSE_S)  # noqa: TID251 - a client, not a node
            return self._finish(job, is_shown=is_shown)

    def _ends_by(self, deadline: float) -> bool:
        for job in follow(self._job_host, Outages(self.name, is_known=True), False, deadline):
            if time.monotonic() >= deadline:
                return job.state.is_final
        return True

    def status(self) -> JobView:
        """Return the job's current status, or raise NotFound if the job does not exist."""
        return self._job_host.job(self.name)

    def results(self) -> tuple[str, ResultUrls]:
        """Return the job's state and the result URLs that exist so far, without waiting.

        The state is `"active"` (running), `"ready"` (succeeded) or `"dead"` (failed or killed).
        """
        job = self.status()
        return job.state.value, ResultUrls(job.results, self.cluster, self._output)

    def events(self, offset: int = 0) -> Iterator[tuple[int, tuple[float, str, str]]]:
        """Yield the job's log events as `(offset, (time, node, text))` tuples.

        To read only newer events later, pass the last `offset` that you received.
        """
        while events := self._job_host.events(self.name, after=offset):
            for event in events:
                offset = event.number
                yield offset, (event.at, event.node, event.text)

    def jobinfo(self) -> dict[str, Any]:
        """Return the job's status as a dictionary in the format that Disco uses."""
        job = self.status()
        return {
            "timestamp": job.submitted_at,
            "active": job.state.value,
            "owner": job.owner,
            "pipeline": [
                [stage.name, stage.pending, stage.waiting, stage.running, stage.done, stage.failed]
                for stage in job.stages
            ],
            "hosts": [attempt.node for attempt in job.attempts],
            "results": [replicas[0] for replicas in job.results],
        }

    def stageresults(self, stage: str = "map") -> ResultUrls:
        """Return the output URLs of a finished stage, for another job or for `result_iterator`.

        Raises:
            NotFound: The stage has not finished, or its outputs were deleted when the job ended.
        """
        job = self.status()
        names = [view.name for view in job.stages]
        if stage not in names:
            raise NotFound(
                HTTPStatus.NOT_FOUND,
                f"job {self.name} has no stage {stage!r}: it has {', '.join(names)}",
            )
        if job.state is JobState.READY and stage == names[-1]:
            return ResultUrls(job.results, self.cluster, self._output)
        urls = self._job_host.stage_outputs(self.name, names.index(stage))
        return ResultUrls([[url] for url in urls], self.cluster)

    def counters(self) -> dict[str, int]:
        """Return the current totals of the job's `increment_counter` calls, by counter name.

        This method does not wait. Once the job has ended, each finished task counts exactly once.
        Until then, the totals include running tasks. `status().stages` contains the totals of each
        stage.
        """
        return dict((self._rows_job or self).status().counters)

    def bad_records(self) -> BadRecords:
        """Return the first 1,000 records that the job has skipped under `max_bad_records`.

        This method does not wait. The records are in input order, and have the attributes `file`,
        `line` (or `row`), `text` and `error`. The list's `total` attribute counts all skipped
        records.
        """
        if self._rows_job is not None:
            return self._rows_job.bad_records()
        return BadRecords(self._job_host.bad_records(self.name))

    def receipt(self) -> Receipt:
        """Return the files that the finished job has loaded, replaced and skipped.

        For a load with `not_in`, call this method on the job that `write` has returned.
        """
        job = self._rows_job or self
        return self._receipt or Receipt(skipped=find_skipped_inputs(job.cluster, job.status()))

    def fetch_files(self, parent: str | Path = ".") -> Path | None:
        """Download the files that the functions of a map or a dataset have left so far.

        Args:
            parent: The folder in which to create a new folder with the job's name.

        Returns:
            The new folder, or None if the job has no files that the token may read.
        """
        if self._rows_job is not None:
            return self._rows_job.fetch_files(parent)
        archives = self.status().files
        return fetch_files(self.cluster, self.name, archives, parent) if archives else None

    def oob_list(self) -> list[str]:
        """Return the keys of the side results that tasks stored with `peerdisco.functions.put`."""
        return list(self._current_side_results().urls)

    def oob_get(self, key: str) -> bytes:
        """Return the side result that a task stored under `key`, or raise NotFound."""
        side_results = self._current_side_results()
        if key not in side_results.urls:
            raise NotFound(HTTPStatus.NOT_FOUND, f"job {self.name} has no side result {key!r}")
        return side_results.read(key, self.cluster)

    def _current_side_results(self) -> SideResultReader:
        known = self._known_side_results
        if known is None or not known.is_final or known.job != self.name:
            known = self._known_side_results = SideResultReader(self.status())
        return known

    def profile_stats(self, mode: str = "") -> "pstats.Stats":  # noqa: UP037
        """Return the merged cProfile statistics of a job that ran with `profile=True`.

        Args:
            mode: The name of the stage to include. By default, all stages are included.

        Raises:
            NotFound: No task has stored a profile.
        """
        from peerdisco.client.jobs.profiles import merge_profiles

        stage = re.compile(rf"profile-{re.escape(mode) or '.*'}-\d+")
        keys = [key for key in self.oob_list() if stage.fullmatch(key)]
        if not keys:
            raise NotFound(
                HTTPStatus.NOT_FOUND, f"job {self.name} has no profile: run it with profile=True"
            )
        return merge_profiles(map(self.oob_get, keys))

    @with_short_traceback
    def debug(self, task: str = "", *, trusted: bool = False) -> Records:
        """Run one task again in this process with its original input, and return its records.

        Exceptions from the job's functions propagate to the caller, so a debugger can stop at them.
        The input of a reduce task remains available for an hour after the job has failed.

        Args:
            task: A task name such as `map:113`. By default, the call waits for the job and runs the
                task that made the job fail.
            trusted: Whether to load the job's functions from the cluster. This is required if
                another program submitted the job.

        Raises:
            BadJob: The job has no such stage.
            NotFound: The stage has no such task, or the task's input has been deleted.
        """
        from peerdisco.client.jobs.inline import run_again  # imports the worker's code

        if not task:
            with suppress(JobError):
                self.wait()
        urls = run_again(self.cluster, self.status(), task, self._run_arguments, trusted=trusted)
        return Records.at(urls, self.cluster)

    def kill(self) -> None:
        """Stop the job, but keep its finished tasks so that a later job can `resume` from them."""
        self._job_host.kill(self.name)

    def purge(self) -> None:
        """Stop the job, and delete the job with its uploaded inputs and its results.

        Results that were saved to a tag are kept.
        """
        self._known_side_results = None
        self._job_host.purge(self.name)
        if self._rows_job is not None:
            self._rows_job.purge()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    def _repr_html_(self) -> str:
        return link_to_job(repr(self), self.name, self._inline_job or self._peer)

    def __getstate__(self) -> dict[str, Any]:
        """Return the job's state for pickling, without its cluster connections.

        A job is pickled if its own methods serve as task functions, such as `map`.
        """
        local_only = (
            "_peer",
            "_inline_job",
            "_run_arguments",
            "_completion",
            "_known_side_results",
        )
        state = {**self.__dict__, **dict.fromkeys(local_only)}
        state.pop("_final_status", None)
        return state

    @contextmanager
    def _noting_interrupts(self, *, is_new: bool = False) -> Iterator[None]:
        """Kill the job after a KeyboardInterrupt in the `with` block, or say how to stop it.

        With `is_new`, the block submits the job, and an earlier interrupt needs neither.
        """
        try:
            yield
        except KeyboardInterrupt as interrupt:
            is_left = self._is_submitted_here and not hasattr(interrupt, "__notes__")
            if self._inline_job is None and (is_left or not is_new):
                advice = how_to_stop(self.name, is_embedded=self._job_host.ends_with_us)
                if self._is_disposable and try_to_kill(self.cluster, self.name):
                    advice = f"The job {self.name} was killed"
                interrupt.add_note(f"{advice}.")
                announce_interrupt(interrupt)
            raise

    def _report_files(self, archives: Sequence[tuple[str, str]] | None = None) -> None:
        """Say once how to fetch the job's files, or fetch them if the job ends with the program."""
        if self._reported_files == self.name:
            return
        if self._job_host.ends_with_us:
            rescue_files(self.cluster, self.name, archives or self.status().files)
        else:
            announce_files(self.name)
        self._reported_files = self.name

    def _finish(self, job: JobView, *, is_shown: bool) -> ResultUrls:
        if job.files:
            self._report_files(job.files)
        if is_shown:
            show_new(job.name, job.cache_changes or (), ())
        if job.state is JobState.DEAD:
            message = job.error.message if job.error else "it was killed"
            raise self._with_hint(JobError(job.name, message, job.error), job)
        if job.items_failed:
            self._check_no_item_lost()
        resumes = (self._run_arguments or {}).get("resume") is not None
        if resumes and not (is_shown or self._has_shown_messages):
            sys.stderr.write(f"peerdisco: job {job.name}: {reuse_tally(job)}\n")
        if resumes and not self._has_shown_messages and (reason := why_nothing_resumed(job)):
            sys.stderr.write(f"peerdisco: {reason}\n")
        self._show_messages()
        self._final_status = job
        return ResultUrls(job.results, self.cluster, self._output)

    def _with_hint(self, error: JobError, job: JobView) -> JobError:
        from peerdisco_common.display import resume_hint

        now = time.time_ns() / 1e9
        if job.resume_obstacle:
            return error
        error.hint, error.shell_hint = resume_hint(job, now), resume_hint(job, now, in_shell=True)
        if error.hint and self._job_host.ends_with_us:
            error.hint += " The embedded node keeps them only until this program exits."
            error.shell_hint = ""  # a later command cannot reach the embedded node
        return error

    def _check_no_item_lost(self) -> None:
        """Raise JobError if an item of a map has no result because its worker was lost."""
        page = self.cluster.done_batches(self.name)
        while page.batches:
            for batch in page.batches:
                if batch.error is not None:
                    message = (
                        f"its results lack item {batch.first}: {batch.error.message}. Read the "
                        f'others with peerdisco.Map("{self.name}", return_exceptions=True)'
                    )
                    Steps.current.work.excuse_job(self.name)
                    raise JobError(self.name, message, batch.error)
            page = self.cluster.done_batches(self.name, after=page.next)

    def _show_messages(self) -> None:
        """Print the warnings and error output of the job's tasks, unless already printed.

        This covers the warnings of readers and combiners, and the errors of shell commands.

        Errors would go unnoticed otherwise: a shell pipeline can succeed although one of its
        programs is missing.
        """
        if self._run_arguments is None or self._has_shown_messages:
            return
        from peerdisco.functions.commands import Command  # `run` has loaded it
        from peerdisco.functions.ready import sum_combiner

        self._has_shown_messages = True
        arguments = self._run_arguments
        has_command = any(isinstance(arguments.get(stage), Command) for stage in ("map", "reduce"))
        has_own_combiner = arguments.get("combiner") not in (None, sum_combiner)
        if has_command or has_own_combiner or arguments.get("map_reader") is not None:
            # The job has succeeded even if its events cannot be read.
            with suppress(PeerdiscoError):
                events = self._job_host.events(self.name)
                show_warnings(events)
                if has_command:
                    show_printed(events)


def _upload_and_submit(cluster: Cluster, name: str, plan: JobPlan) -> None:
    check_output(cluster, plan.values.get("output", ""))
    packages = Packages(cluster, plan.values, plan)
    with packages.as_libraries():
        pack, pushed = build_pack(cluster, name, plan, packages)
    is_sent = False
    try:
        if pushed:
            cluster.append(input_tag(name), pushed, owner=name, brief=True)
        is_sent = True
        packages.submit(pack)
    except BaseException as error:
        refused = isinstance(error, Refused) and error.status in REFUSALS
        if pushed and (refused or isinstance(error, BadJob) or not is_sent):
            # There is no job whose purge would delete these files.
            with suppress(PeerdiscoError):
                cluster.delete_tag(input_tag(name), now=True)
        raise
