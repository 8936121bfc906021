"""`Job` with Disco's constructor, arguments and return values, and chains of jobs."""

import re
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from types import FunctionType, MappingProxyType
from typing import Any, Self, cast

from peerdisco import client
from peerdisco.client.errors import NotFound, TimedOut
from peerdisco.client.jobs.future import VERSION_NEVER
from peerdisco.client.results import ResultUrls
from peerdisco.client.warnings import warn
from peerdisco.disco import JOBPACK_VERSION1, JOBPACK_VERSION2, oob, worker
from peerdisco.disco.comm import get_control, post_control
from peerdisco.disco.error import CommError, JobError
from peerdisco.disco.eventmonitor import EventMonitor
from peerdisco.disco.fileutils import unzipped
from peerdisco.disco.inputs import with_literal_raw, without_dead_links
from peerdisco.disco.jobpack import JobPack, reference_pack
from peerdisco.disco.settings import DiscoSettings, peer_of
from peerdisco.disco.stageless import (
    build_listing_job,
    is_stageless,
    read_listed_inputs,
    with_process,
)
from peerdisco.disco.util import iterify
from peerdisco.disco.worker import simple
from peerdisco.disco.worker.arguments import ELSEWHERE, WITHOUT_EFFECT, adapted, up_to_stage
from peerdisco.disco.worker.classic import worker as classic
from peerdisco.disco.worker.stages import as_pipeline, overridden, own_items
from peerdisco.program.hints import signature
from peerdisco.spec.job_options import FUNCTION_OPTIONS, NATIVE_ATTRIBUTES, OPTIONS
from peerdisco_common.rest.jobs import JobState, JobView
from peerdisco_common.urls import CLEANED_TAG, RESULTS_TAG, tag_url

PARAMETERS = frozenset(OPTIONS) - {"inputs", "env"}  # Disco has no named inputs, and has `jobenvs`
"""The arguments of `run` that have an effect."""
RESOURCES = frozenset({"cpus", "gpus", "labels", "cache", "secrets"})
"""Options that are not passed to peerdisco if a custom worker may use the same names."""
FROM_JOBDICT = ("input", "owner", "scheduler", "save_results")
"""The arguments of `run` that are taken from the worker's `jobdict`."""
NATIVE_STATE = ("_peer", "_inline_job", "_run_arguments")
"""The attributes, besides the name, that tie a `peerdisco.Job` to its job."""
UNKNOWN = "unknown job"
INVALID_IN_NAME = re.compile(r"[^A-Za-z0-9_\-]")
"""Characters that Disco allowed in the names of jobs, and peerdisco does not."""
POLL_S = 2.0
"""Interval for polling the events of a job."""
TIME_FORMAT = "%Y/%m/%d %H:%M:%S"


class Continue(Exception):
    """Raised by `check_results` when the job is still running and should be polled again."""


class _Cluster:
    """The descriptor of `Job.cluster`; unlike a property, it can be replaced on an instance."""

    def __get__(self, job: Job | None, owner: type) -> Any:
        return self if job is None else job._native.cluster  # noqa: SLF001 - part of Job


class Job(client.Job):
    """A job with the same constructor, arguments and return values as Disco's `Job`.

    Args:
        name: The name of an existing job, or the name prefix for a new job. The default is the
            class name.
        master: The URL of any node, or a `Disco` object.
        worker: A `Worker` that provides defaults for the job's parameters.
        settings: The Disco settings. By default they are read from the environment.
    """

    Worker: type[worker.Worker] = classic.Worker
    _is_disco_job = True
    """Tells the base class to check options only after they are adapted from Disco's forms."""
    _extra: Mapping[str, Any] = MappingProxyType({})
    """The arguments of `run` that `peerdisco.Job.run` does not have."""
    _jobargs: Mapping[str, Any] = MappingProxyType({})

    def __init_subclass__(cls, **more: Any) -> None:
        """Make the job's functions static methods if they are defined without `self`."""
        super().__init_subclass__(**more)
        for name in FUNCTION_OPTIONS:
            function = vars(cls).get(name)
            if isinstance(function, FunctionType):
                first = next(iter(signature(function).parameters), "self")
                if first != "self":
                    setattr(cls, name, staticmethod(function))

    def __init__(
        self,
        name: str | None = None,
        master: Any = None,
        worker: worker.Worker | None = None,
        settings: DiscoSettings | None = None,
    ) -> None:
        self.settings = DiscoSettings() if settings is None else settings
        super().__init__(name, peer_of(master, self.settings))
        self.worker = self.Worker() if worker is None else worker

    cluster = _Cluster()

    @property
    def disco(self) -> Any:
        """The job's `Disco` client. Assign another client to use a different cluster."""
        # Disco's interface is circular here: a `Disco` makes jobs, and a job has its `Disco`.
        from peerdisco.disco.core import Disco

        return Disco(self._native.cluster, self.settings)

    @disco.setter
    def disco(self, master: Any) -> None:
        self._peer = peer_of(master)

    @property
    def _native(self) -> client.Job:
        """This job as a plain `peerdisco.Job`, to which its methods delegate.

        A program may have its own `cluster` or `status`, which inherited methods would then use.
        """
        native = client.Job(self.name)
        vars(native).update({name: vars(self).get(name) for name in NATIVE_STATE})
        return native

    def run(self, **jobargs: Any) -> Self:
        """Submit the job and return it, without waiting for it to end.

        Arguments that neither peerdisco nor Disco recognizes are ignored with a warning, unless the
        job has a custom worker that may use them.
        """
        worker = self.worker
        if "nr_reduces" in jobargs:  # the name of `partitions` in early Disco
            jobargs.setdefault("partitions", jobargs.pop("nr_reduces"))
        if not overridden(worker):  # a custom worker may use unknown arguments
            known = PARAMETERS | ELSEWHERE | WITHOUT_EFFECT | {"name"} | worker.keys()
            for name in sorted(jobargs.keys() - known):
                warn(f"Job.run has no argument {name!r}, so it is ignored")
        jobdict = worker.jobdict(self, **jobargs)
        self.name = INVALID_IN_NAME.sub("_", jobdict["prefix"].partition("@")[0])
        self._jobargs = jobargs
        given = {
            **{name: value for name, value in own_items(worker).items() if not hasattr(self, name)},
            **jobargs,
            **{name: jobdict[name] for name in FROM_JOBDICT},
            "required_files": unzipped(worker.jobhome(self, **jobargs)),
        }
        native_names = PARAMETERS - (RESOURCES if overridden(worker) else RESOURCES & worker.keys())
        self._extra = {name: value for name, value in given.items() if name not in native_names}
        # Attributes with these names belong to the program, so they must not become options.
        native: dict[str, Any] = dict.fromkeys(NATIVE_ATTRIBUTES)
        native |= {name: value for name, value in given.items() if name in native_names}
        return super().run(**native)

    def _submit_job(self, arguments: dict[str, Any]) -> Self:
        def extra(name: str) -> Any:
            return self._extra.get(name, getattr(self, name, None))

        environment = self.worker.jobenvs(self, **self._jobargs)
        # A job without stages only lists its inputs.
        if overridden(self.worker) or not is_stageless(arguments):
            arguments = with_literal_raw(arguments)
        arguments = adapted(arguments, extra, environment)
        arguments["input"] = without_dead_links(lambda: self._native.cluster, arguments["input"])
        arguments["pipeline"] = with_process(arguments["pipeline"])
        if own := overridden(self.worker):
            if arguments["pipeline"] is None:
                arguments = as_pipeline(arguments, self.worker, self, self._jobargs)
            else:
                name = f"{type(self.worker).__name__}.{own[0]}"
                warn(f"{name} is not called: tasks of a pipeline run the functions of its stages")
        if is_stageless(arguments):
            arguments = build_listing_job(self._native.cluster, arguments)
        return Job.submit(self, arguments)  # a program may have its own `submit`

    def wait(  # type: ignore[override]  # Disco's order
        self,
        poll_interval: float = POLL_S,
        timeout: float | None = None,
        clean: bool = False,
        show: Any = None,
    ) -> list[Any]:
        """Wait for the job to end and return its result URLs.

        Args:
            poll_interval: The number of seconds between checks for new events to print.
            timeout: The maximum number of seconds to wait. By default there is no limit.
            clean: Call `clean` after the job succeeds.
            show: Print the job's events, including printed output from tasks. The default is the
                `DISCO_EVENTS` setting.

        Raises:
            JobError: The job failed, was killed, does not exist, or did not end within `timeout`.
        """
        monitor = EventMonitor(self, self.settings["DISCO_EVENTS"] if show is None else show)
        deadline = time.monotonic() + timeout if timeout else float("inf")
        while True:
            left = max(0.0, deadline - time.monotonic())
            try:
                pause = min(left, poll_interval or POLL_S) if monitor.is_enabled else left
                self._native.wait(show=False, timeout=None if pause == float("inf") else pause)
            except TimedOut:
                monitor.refresh()
                if time.monotonic() >= deadline:
                    raise JobError(self, "Timeout") from None
                continue
            except NotFound:
                raise JobError(self, f"Status {UNKNOWN}") from None
            except client.JobError as error:
                monitor.refresh()
                failure = JobError(self, error.message, error.error)
                failure.hint = error.hint
                raise failure from None
            monitor.refresh()
            status, urls = self.results()
            if status == UNKNOWN:
                raise JobError(self, f"Status {UNKNOWN}")
            if clean:
                self.clean()
            return urls

    def results(self, timeout: float = 2000) -> tuple[str, list[Any]]:  # type: ignore[override]
        """Wait up to `timeout` milliseconds for the job to end, and return `(status, urls)`.

        The status is "ready", "active", "dead" or "unknown job". The list of result URLs is empty
        unless the job is ready.
        """
        host = self._native._job_host  # noqa: SLF001 - of the base class
        try:
            job = host.job(self.name, since=VERSION_NEVER, wait_s=timeout / 1000)
        except NotFound:
            return UNKNOWN, []
        if job.state.is_final and self._is_cleaned():
            return UNKNOWN, []
        if job.state is JobState.READY:
            return "ready", self._urls(job)
        return "dead" if job.state is JobState.DEAD else "active", []

    def check_results(
        self, start_time: float, timeout: float | None, poll_interval: float
    ) -> list[Any]:
        """Wait up to `poll_interval` milliseconds, and return the result URLs if the job is ready.

        Raises:
            JobError: The job is dead or unknown, or `timeout` seconds have passed since
                `start_time`.
            Continue: The job is still running, or no node responded.
        """
        try:
            status, urls = self.results(poll_interval)
        except CommError:
            status = "active"
            urls = []
        if status == "ready":
            return urls
        if status != "active":
            raise JobError(self, f"Status {status}")
        if timeout and time.time() - start_time > timeout:  # noqa: TID251 - a client, not a node
            raise JobError(self, "Timeout")
        raise Continue

    def _urls(self, job: JobView) -> list[Any]:
        if (inputs := read_listed_inputs(self._native.cluster, job)) is not None:
            return inputs
        tag = RESULTS_TAG + self.name
        if _exists(self._native.cluster, tag):
            return [tag_url(tag)]
        urls = ResultUrls(job.results, self._native.cluster)
        for replicas in urls:
            vars(replicas)["job"] = self.name  # for `jobname`: the URL does not name it
        return urls

    def stageresults(self, stage: str = "map") -> list[Any]:  # type: ignore[override]
        """Return the output URLs of a finished stage, for use as another job's inputs.

        A job deletes its intermediate outputs when it succeeds. If you request them afterwards,
        this method recomputes them in a separate job, which works only in the program that
        submitted the original job.
        """
        job = self._native.status()
        names = [entry.name for entry in job.stages]
        if job.state is not JobState.READY or stage not in names or self._run_arguments is None:
            return self._native.stageresults(stage)
        if stage == names[-1]:
            return self._urls(job)
        partial_job = Job(
            f"{self.name.partition('@')[0]}_{INVALID_IN_NAME.sub('_', stage)}", self._native.cluster
        )
        return partial_job.submit(up_to_stage(self._run_arguments, names.index(stage))).wait()

    def submit(self, arguments: dict[str, Any]) -> Self:
        """Submit the job with arguments that are already in peerdisco's format, and return it.

        Most programs should call `run`, which converts Disco's arguments first.
        """
        submitted = self._native._submit_job(arguments)  # noqa: SLF001 - of the base class
        vars(self).update(vars(submitted))
        return self

    def events(self, offset: int = 0) -> Iterator[tuple[int, tuple[Any, str, str]]]:
        """Yield the events as `(next offset, (time, node, message))`, starting at `offset`."""
        for following, (at, node, text) in self._native.events(offset):
            timestamp = time.strftime(TIME_FORMAT, time.localtime(at))
            yield following, (timestamp, node or "master", text)

    def jobinfo(self) -> dict[str, Any]:
        """Return a dictionary that describes the job and its progress, in Disco's format."""
        info: dict[str, Any] = get_control(self._native.cluster, "jobinfo", name=self.name)
        return info

    def jobpack(self) -> JobPack:
        """Return a `JobPack` that describes the job. The job's functions stay in the cluster."""
        return reference_pack(self._native.cluster, self.name)

    def oob_list(self) -> list[str]:
        """Return the keys of the side (out-of-band) results stored with `put` or `save_oob`."""
        return oob.keys(self._native)

    def oob_get(self, key: str) -> bytes | None:  # type: ignore[override]
        """Return the side (out-of-band) result for `key`, or None if there is none."""
        return oob.load(self._native, key)

    def profile_stats(self, mode: str = "", stream: Any = None) -> Any:
        """Return the statistics of a job that ran with `profile=True`, as a `pstats.Stats`.

        `mode` selects one stage by name, and `stream` is the file to which reports are printed.
        Raises JobError if there is no profile data.
        """
        try:
            stats = self._native.profile_stats(mode)
        except NotFound:
            raise JobError(self, "No profile data") from None
        if stream is not None:
            stats.stream = stream  # type: ignore[attr-defined]  # missing in typeshed
        return stats

    def kill(self) -> None:
        """Stop the job; do nothing if it does not exist."""
        with suppress(NotFound):
            self._native.kill()

    def clean(self) -> None:
        """Stop the job and hide it from Disco's clients; its results stay until it is purged."""
        if self._inline_job is None:
            post_control(self._native.cluster, "clean_job", self.name)

    def _is_cleaned(self) -> bool:
        return self._inline_job is None and _exists(self._native.cluster, CLEANED_TAG + self.name)

    def purge(self) -> None:
        """Stop the job and delete it with its results. Results that were saved in a tag remain.

        Nothing happens if the job does not exist.
        """
        with suppress(NotFound):
            self._native.purge()

    def __getstate__(self) -> dict[str, Any]:
        """Return the job's state for pickling, without its client or any tokens.

        A job is pickled if its own methods serve as its map or reduce functions.
        """
        state = {**super().__getstate__(), "worker": None, "settings": DiscoSettings()}
        return {name: value for name, value in state.items() if name not in ("_extra", "_jobargs")}


def _exists(cluster: client.Cluster, tag: str) -> bool:
    try:
        cluster.attributes(tag)
    except NotFound:
        return False
    return True


class SimpleJob(Job):
    """A job whose `map` and `reduce` methods read their own input and write their own output.

    Both methods have the signature `(self, worker, task, **jobargs)`.
    """

    Worker = simple.Worker


class JobChain(dict[Job, Any]):
    """A dictionary of dependent jobs, which `wait` runs in dependency order.

    Each key is a job, and each value lists that job's inputs. An input is either a URL or another
    job in the chain.
    """

    def wait(self, poll_interval: float = 1) -> Self:
        """Run each job when its inputs are ready, and return the chain when all jobs are done.

        `poll_interval` is in seconds. Raises JobError if any job fails.
        """
        while sum(self.walk()) < len(self):
            running = next((job for job in self if job.results(0)[0] == "active"), None)
            if running is not None:
                running.results(poll_interval * 1000)
        return self

    def walk(self) -> Iterator[int]:
        """Start the jobs whose inputs are ready, and yield 1 for each job that has succeeded."""
        for job in self:
            status, _ = job.results(0)
            if status == UNKNOWN:
                parts = list(self.inputs(job))
                inputs = [url for part in parts if part is not None for url in part]
                if None not in parts:
                    job.run(input=inputs)
            elif status == "dead":
                job.wait()  # raises the job's JobError
            elif status == "ready":
                yield 1

    def inputs(self, job: Job) -> Iterator[Iterable[Any] | None]:
        """Yield a list of URLs for each input of `job`, or None for an unfinished input job."""
        for part in iterify(self[job]):
            if not isinstance(part, client.Job):
                yield [part]
                continue
            status, results = cast("Job", part).results(0)
            if status == "dead":
                part.wait()
            yield results if status == "ready" else None

    def purge(self) -> None:
        """Purge every job in the chain."""
        for job in self:
            job.purge()


__all__ = [
    "Continue",
    "JOBPACK_VERSION1",
    "JOBPACK_VERSION2",
    "Job",
    "JobChain",
    "JobError",
    "JobPack",
    "SimpleJob",
]
