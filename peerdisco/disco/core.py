"""`Disco`, a client of the cluster, and `result_iterator`."""

import io
import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from peerdisco import __version__, client
from peerdisco.client.cluster import Cluster
from peerdisco.client.resolve import connect
from peerdisco.client.steps.current import Parts, Steps, current_run
from peerdisco.disco import util
from peerdisco.disco.comm import get_control, post_control
from peerdisco.disco.compat import str_to_bytes
from peerdisco.disco.ddfs import DDFS
from peerdisco.disco.error import CommError, DataError, DiscoError
from peerdisco.disco.job import Continue, Job, JobChain, JobError, JobPack, SimpleJob
from peerdisco.disco.jobpack import referred_job
from peerdisco.disco.settings import DiscoSettings, peer_of
from peerdisco.disco.settings import master as master_of
from peerdisco.disco.worker import Params
from peerdisco.disco.worker.classic import func
from peerdisco.disco.worker.files import describing
from peerdisco.disco.worker.task_io import chain_reader, entries
from peerdisco.worker.streams import apply_streams
from peerdisco_common.urls import RAW

type Jobs = Job | str | Iterable[Any]

PAUSE_MS = 100.0
"""Polling interval when waiting for several jobs."""

NEW_JOB = "/disco/job/new"


class Disco:
    """A Disco-compatible cluster client. Any node can take the place of Disco's master.

    Methods that take a `jobname` accept either a name or a `Job`.

    Args:
        master: The URL of any node. If omitted, the default cluster is used.
        settings: The Disco settings. By default they are read from the environment.
        proxy: Ignored, because any node can serve any request.
    """

    def __init__(
        self, master: Any = None, settings: DiscoSettings | None = None, proxy: Any = None
    ) -> None:
        del proxy
        self.settings = DiscoSettings() if settings is None else settings
        self.peer = peer_of(master, self.settings)

    @property
    def cluster(self) -> Cluster:
        """The underlying `peerdisco.Cluster`, which is created on first use."""
        self.peer = connect(self.peer)
        return self.peer

    @property
    def master(self) -> str:
        """The address that another client can use to connect to this cluster."""
        return master_of(self.peer)

    @property
    def ddfs(self) -> DDFS:
        """A Disco-compatible `DDFS` client for this cluster."""
        return DDFS(self.cluster)

    def new_job(self, name: str, **jobargs: Any) -> Job:
        """Submit a job and return it. `name` is a name prefix, and `jobargs` go to `Job.run`."""
        return self._job(name).run(**jobargs)

    def submit(self, jobpack: bytes) -> str:
        """Submit a serialized job pack and return the new job's name.

        Pass either a pack in Disco's format or the unmodified result of `jobpack(name).dumps()`.
        Raises DiscoError if the pack is rejected.
        """
        if name := referred_job(jobpack):
            if jobpack != self.jobpack(name).dumps():
                raise DiscoError(
                    f"Failed to submit jobpack: the pack of {name} was changed, but a job pack "
                    "can only be submitted unchanged; use Job.run for other inputs or settings"
                )
            return self.cluster.rerun(name)

        def describe() -> Parts:
            from peerdisco.client.jobs.job_requests import describe_disco_pack  # only runs load it

            return describe_disco_pack(jobpack)

        def send() -> str:
            session = self.cluster.session
            status, text = session.call("POST", NEW_JOB, tuple[str, str], body=jobpack)
            if status != "ok":
                raise DiscoError(f"Failed to submit jobpack: {text}")
            return text

        return Steps.current.submit_unnamed_job(describe, send, self.cluster)

    def request(
        self, url: str, data: str | bytes | None = None, offset: int = 0, as_bytes: bool = False
    ) -> str | bytes:
        """Send a request to Disco's REST API and return the response body.

        Args:
            url: The path to request.
            data: The body of a POST request. If omitted, a GET request is sent.
            offset: The first byte to return from a GET request.
            as_bytes: Return bytes even if the response is valid UTF-8.
        """
        session = self.cluster.session
        if data is not None and url == NEW_JOB and current_run():  # A run must record the job.
            body = msgspec.json.encode(["ok", self.submit(str_to_bytes(data))])
        elif data is not None:
            body = bytes(session.call("POST", url, msgspec.Raw, body=str_to_bytes(data)))
        else:
            headers = {"Range": f"bytes={offset}-"} if offset else {}
            with session.stream("GET", url, headers=headers) as response:
                body = response.read()
        if as_bytes:
            return body
        try:
            return body.decode()
        except UnicodeDecodeError:  # binary data, such as a job pack
            return body

    def joblist(self) -> list[list[Any]]:
        """Return `[submission time, status, name]` for each job, newest first.

        Raises CommError if the complete list is unavailable.
        """
        return get_control(self.cluster, "joblist")  # type: ignore[no-any-return]  # as is all JSON

    def nodeinfo(self) -> dict[str, dict[str, Any]]:
        """Return a dictionary that maps each node's name to its state and tasks."""
        return get_control(self.cluster, "nodeinfo")  # type: ignore[no-any-return]

    def get_config(self) -> list[list[str]]:
        """Return a `[name, number of slots]` pair for each node."""
        return get_control(self.cluster, "load_config_table")  # type: ignore[no-any-return]

    def set_config(self, config: Any) -> None:
        """Set the nodes' slot counts from a table in the format that `get_config` returns.

        Nodes that are missing from the table are paused and drained. Raises CommError if the table
        names a node that has not joined the cluster.
        """
        post_control(self.cluster, "save_config_table", config)

    config = property(get_config, set_config)

    def blacklist(self, node: str) -> None:
        """Stop assigning new tasks to a node."""
        self.cluster.pause_node(node)

    def whitelist(self, node: str) -> None:
        """Resume assigning tasks to a node that was blacklisted."""
        self.cluster.resume_node(node)

    def master_version(self) -> str:
        """Return the Disco version whose API the nodes implement."""
        return self.cluster.session.call("GET", "/disco/version", str)

    def results(self, jobspec: Jobs, timeout: float = 2000) -> Any:
        """Wait up to `timeout` milliseconds for a job to end, and return the status and results.

        For a single job, return `(status, urls)`. For a list of jobs, return two lists: the jobs
        that have ended and the jobs that are still active. Both lists contain `(name, (status,
        urls))` pairs. Pass the second list to this method to keep waiting.
        """
        if isinstance(jobspec, str | Job):
            return self._job(jobspec).results(timeout)
        jobs = [entry if isinstance(entry, str | Job) else entry[0] for entry in jobspec]
        while True:
            states = [(job.name, job.results(0)) for job in map(self._job, jobs)]
            active = [(name, result) for name, result in states if result[0] == "active"]
            if len(active) < len(states) or not states or timeout <= 0:
                return [state for state in states if state not in active], active
            self._job(active[0][0]).results(min(timeout, PAUSE_MS))
            timeout -= PAUSE_MS

    def wait(self, jobname: str | Job, *arguments: Any, **more: Any) -> list[Any]:
        """Wait for a job to end and return its result URLs. See `Job.wait` for the options."""
        return self._job(jobname).wait(*arguments, **more)

    def check_results(self, jobname: str | Job, *arguments: Any, **more: Any) -> list[Any]:
        """Poll a job once and return its result URLs if it is ready. See `Job.check_results`."""
        return self._job(jobname).check_results(*arguments, **more)

    def events(self, jobname: str | Job, offset: int = 0) -> Iterator[Any]:
        """Yield a job's events as `(next offset, (time, node, message))`, starting at `offset`."""
        return self._job(jobname).events(offset)

    def rawevents(self, jobname: str | Job, offset: int = 0) -> str:
        """Return a job's events as text, with one `[time, node, message]` JSON list per line."""
        events = (event for _, event in self.events(jobname, offset))
        return "".join(f"{json.dumps(event, separators=(',', ':'))}\n" for event in events)

    def jobinfo(self, jobname: str | Job) -> dict[str, Any]:
        """Return a dictionary that describes a job and its progress, in Disco's format."""
        return self._job(jobname).jobinfo()

    def jobpack(self, jobname: str | Job) -> JobPack:
        """Return a `JobPack` that describes a job. The job's functions stay in the cluster."""
        return self._job(jobname).jobpack()

    def stageresults(self, jobname: str | Job, stage: str = "map") -> list[Any]:
        """Return the output URLs of a finished stage. See `Job.stageresults`."""
        return self._job(jobname).stageresults(stage)

    def oob_get(self, jobname: str | Job, key: str) -> bytes | None:
        """Return a job's side (out-of-band) result for `key`, or None if there is none."""
        return self._job(jobname).oob_get(key)

    def oob_list(self, jobname: str | Job) -> list[str]:
        """Return the keys of a job's side (out-of-band) results."""
        return self._job(jobname).oob_list()

    def profile_stats(self, jobname: str | Job, mode: str = "", stream: Any = None) -> Any:
        """Return a job's profiling statistics. See `Job.profile_stats` for the options."""
        return self._job(jobname).profile_stats(mode, stream)

    def kill(self, jobname: str | Job) -> None:
        """Stop a job. Nothing happens if the job does not exist."""
        self._job(jobname).kill()

    def clean(self, jobname: str | Job) -> None:
        """Stop a job and hide it from Disco clients. Its results remain until it is purged."""
        self._job(jobname).clean()

    def purge(self, jobname: str | Job) -> None:
        """Stop a job and delete it with its results. Results that were saved in a tag remain."""
        self._job(jobname).purge()

    def result_iterator(self, *arguments: Any, **more: Any) -> Iterator[Any]:
        """Iterate over result records from this cluster. See the `result_iterator` function."""
        return result_iterator(*arguments, **{**more, "ddfs": self.cluster})

    def _job(self, job: str | Job) -> Job:
        return job if isinstance(job, Job) else Job(job, self)

    def __repr__(self) -> str:
        return f"Disco master at {self.master}"


def result_iterator(
    urls: Any,
    reader: Callable[..., Iterable[Any]] | None = chain_reader,
    input_stream: Sequence[Callable[..., Any]] = (func.map_input_stream,),
    notifier: Callable[[Any], None] = func.notifier,
    params: Any = None,
    ddfs: Any = None,
    *,
    trusted: bool = False,
) -> Iterator[Any]:
    """Iterate over the records in a job's results.

    Args:
        urls: The result URLs that `Job.wait` returned, or any other job inputs.
        reader: A function that parses records after `input_stream` is applied. Pass None to read
            lines.
        input_stream: Stream functions that are applied to each file, in order.
        notifier: A function that is called with each result's URLs before the result is opened.
        params: A value that is passed to stream functions that take four arguments.
        ddfs: The cluster to read from. If omitted, the default cluster is used.
        trusted: Allow arbitrary objects to be unpickled. See `peerdisco.result_iterator`.
    """

    def read(file: Any, size: int, url: str) -> Iterator[Any]:
        if url.startswith(RAW):  # as in tasks, a raw URL is text and is not percent-decoded
            text = url.removeprefix(RAW)
            file = io.StringIO(text)
            size = len(text.encode())
        try:
            if reader is chain_reader and tuple(input_stream) in ((), (func.map_input_stream,)):
                yield from entries(file, url, trusted=trusted)
            else:
                streams = (*describing(input_stream, reader), reader)
                yield from apply_streams(streams, file, size, url, params)
        except CommError:
            raise  # every node was asked already, so another replica cannot help
        except DataError as error:
            raise ValueError(str(error)) from error  # makes the caller try the next replica

    if isinstance(urls, client.Job):
        urls = urls.wait()
    files = util.listify(urls)
    return client.result_iterator(
        files, reader=read, notifier=notifier, peer=peer_of(ddfs), trusted=trusted
    )


classic_iterator = result_iterator


def client_version() -> str:
    """Return the installed version of peerdisco."""
    return __version__


__all__ = [
    "CommError",
    "Continue",
    "DDFS",
    "DataError",
    "Disco",
    "DiscoError",
    "DiscoSettings",
    "Job",
    "JobChain",
    "JobError",
    "JobPack",
    "Params",
    "SimpleJob",
    "classic_iterator",
    "client_version",
    "result_iterator",
]
