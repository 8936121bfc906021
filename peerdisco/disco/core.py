"""`Disco`, a client of the cluster, and `result_iterator`."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from peerdisco import __version__, client
from peerdisco.client.cluster import Cluster
from peerdisco.client.resolve import connect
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
from peerdisco.worker.streams import chained
from peerdisco_common.urls import RAW

Jobs = Job | str | Iterable[Any]

PAUSE_MS = 100.0
"""Polling interval when waiting for several jobs."""


class Disco:
    """A cluster, in which any node serves as the master.

    Methods that take a `jobname` call the method of the same name of that `Job`.

    Args:
        master: The URL of a node; the default cluster when left out.
        settings: Default: those of the environment.
        proxy: Ignored, since any node serves every request.
    """

    def __init__(
        self, master: Any = None, settings: DiscoSettings | None = None, proxy: Any = None
    ) -> None:
        del proxy
        self.settings = DiscoSettings() if settings is None else settings
        self.peer = peer_of(master, self.settings)

    @property
    def cluster(self) -> Cluster:
        self.peer = connect(self.peer)
        return self.peer

    @property
    def master(self) -> str:
        """The address by which another client reaches the cluster."""
        return master_of(self.peer)

    @property
    def ddfs(self) -> DDFS:
        return DDFS(self.cluster)

    def new_job(self, name: str, **jobargs: Any) -> Job:
        return self._job(name).run(**jobargs)

    def submit(self, jobpack: bytes) -> str:
        """Submit a Disco job pack, or one that `jobpack` returned, and return the job's name."""
        if name := referred_job(jobpack):
            if jobpack != self.jobpack(name).dumps():
                raise DiscoError(
                    f"Failed to submit jobpack: that of {name} was changed, but can only be "
                    "submitted as it is; use Job.run for other inputs or settings"
                )
            return self.cluster.rerun(name)
        session = self.cluster.session
        status, text = session.call("POST", "/disco/job/new", tuple[str, str], body=jobpack)
        if status != "ok":
            raise DiscoError(f"Failed to submit jobpack: {text}")
        return text

    def request(
        self, url: str, data: str | bytes | None = None, offset: int = 0, as_bytes: bool = False
    ) -> str | bytes:
        """The response to a request to Disco's REST API: a GET, or a POST of `data`."""
        session = self.cluster.session
        if data is not None:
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
        """[time of submission, status, name] of each job, newest first. Raises CommError."""
        return get_control(self.cluster, "joblist")  # type: ignore[no-any-return]  # as is all JSON

    def nodeinfo(self) -> dict[str, dict[str, Any]]:
        """The state and the tasks of each node, by its name."""
        return get_control(self.cluster, "nodeinfo")  # type: ignore[no-any-return]

    def get_config(self) -> list[list[str]]:
        """The nodes and how many tasks each runs at once."""
        return get_control(self.cluster, "load_config_table")  # type: ignore[no-any-return]

    def set_config(self, config: Any) -> None:
        """Set the slots of nodes, or disable and enable them. Raises CommError for new nodes."""
        post_control(self.cluster, "save_config_table", config)

    config = property(get_config, set_config)

    def blacklist(self, node: str) -> None:
        """Give a node no new tasks."""
        self.cluster.pause_node(node)

    def whitelist(self, node: str) -> None:
        """Give a node tasks again."""
        self.cluster.resume_node(node)

    def master_version(self) -> str:
        """The version of Disco whose interface the nodes implement."""
        return self.cluster.session.call("GET", "/disco/version", str)

    def results(self, jobspec: Jobs, timeout: float = 2000) -> Any:
        """(status, URLs) of one job; for several jobs, two lists: the ended and the active ones.

        Waits at most `timeout` milliseconds for a job to end. Each list has pairs of a name and
        (status, URLs); the list of active jobs can be passed in again.
        """
        if isinstance(jobspec, str | Job):
            return self._job(jobspec).results(timeout)
        jobs = [one if isinstance(one, str | Job) else one[0] for one in jobspec]
        while True:
            found = [(job.name, job.results(0)) for job in map(self._job, jobs)]
            active = [one for one in found if one[1][0] == "active"]
            if len(active) < len(found) or not found or timeout <= 0:
                return [one for one in found if one not in active], active
            self._job(active[0][0]).results(min(timeout, PAUSE_MS))
            timeout -= PAUSE_MS

    def wait(self, jobname: str | Job, *arguments: Any, **more: Any) -> list[Any]:
        return self._job(jobname).wait(*arguments, **more)

    def check_results(self, jobname: str | Job, *arguments: Any, **more: Any) -> list[Any]:
        return self._job(jobname).check_results(*arguments, **more)

    def events(self, jobname: str | Job, offset: int = 0) -> Iterator[Any]:
        return self._job(jobname).events(offset)

    def rawevents(self, jobname: str | Job, offset: int = 0) -> str:
        """The events as text: on each line the time, the node and the message as a JSON list."""
        events = (event for _, event in self.events(jobname, offset))
        return "".join(f"{json.dumps(event, separators=(',', ':'))}\n" for event in events)

    def jobinfo(self, jobname: str | Job) -> dict[str, Any]:
        return self._job(jobname).jobinfo()

    def jobpack(self, jobname: str | Job) -> JobPack:
        return self._job(jobname).jobpack()

    def stageresults(self, jobname: str | Job, stage: str = "map") -> list[Any]:
        return self._job(jobname).stageresults(stage)

    def oob_get(self, jobname: str | Job, key: str) -> bytes | None:
        return self._job(jobname).oob_get(key)

    def oob_list(self, jobname: str | Job) -> list[str]:
        return self._job(jobname).oob_list()

    def profile_stats(self, jobname: str | Job, mode: str = "", stream: Any = None) -> Any:
        return self._job(jobname).profile_stats(mode, stream)

    def kill(self, jobname: str | Job) -> None:
        self._job(jobname).kill()

    def clean(self, jobname: str | Job) -> None:
        self._job(jobname).clean()

    def purge(self, jobname: str | Job) -> None:
        self._job(jobname).purge()

    def result_iterator(self, *arguments: Any, **more: Any) -> Iterator[Any]:
        """Call the function `result_iterator` with this cluster."""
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
    """Iterate over the records of a job's results.

    Args:
        urls: What `Job.wait` returned, or any inputs.
        reader: The last input stream; None for lines.
        input_stream: Functions that are chained to turn each file into records.
        notifier: Called with the URLs of each result before it is opened.
        params: Passed to streams that take four arguments.
        ddfs: The cluster, if it is not the default one.
        trusted: See `peerdisco.result_iterator`.
    """

    def read(file: Any, size: int, url: str) -> Iterator[Any]:
        if url.startswith(RAW):  # as in tasks, a raw URL is text and is not percent-decoded
            file = io.StringIO(text := url.removeprefix(RAW))
            size = len(text.encode())
        try:
            if reader is chain_reader and tuple(input_stream) in ((), (func.map_input_stream,)):
                yield from entries(file, url, trusted=trusted)
            else:
                streams = (*describing(input_stream, reader), reader)
                yield from chained(streams, file, size, url, params)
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
    """The version of this library."""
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
