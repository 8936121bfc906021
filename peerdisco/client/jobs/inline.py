"""`run(runner="inline")`: a whole job in this process, one task after the other.

`InlineCluster` stands for a cluster towards `Job`: it keeps what the client would upload in a
temporary folder, and knows the results. Tags and stored files are read from the real one.
"""

from __future__ import annotations

import shutil
import tempfile
import time
import weakref
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, NotFound
from peerdisco.client.jobs.local_tasks import LocalTasks
from peerdisco.client.jobs.packing import packed
from peerdisco.client.jobs.planning import planned
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.results import ResultUrls
from peerdisco.client.storage.chunks import size_for
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.tagging.walking import expand
from peerdisco.client.transport.connection import Body
from peerdisco.client.transport.forking import renew_in_children
from peerdisco.coordination.state.grouping import Part, group
from peerdisco.coordination.state.kept_outputs import node_of, output_address
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.dataflow.segments import Segment
from peerdisco.jobpack import Pack, parse, payload
from peerdisco.messages import Input, JobSpec
from peerdisco.worker.loading import PlainLoader
from peerdisco_webui.rest.file_names import file_name, readable
from peerdisco_webui.rest.jobs import EventView, JobState, JobView, StageView
from peerdisco_webui.rest.messages import BlobView, TagView

TASKS_MIN = 2
"""Maps and reduces, if the input can be split: what only works with one would fail in a cluster."""


def run_inline(peer: Peer, name: str, arguments: dict[str, Any]) -> InlineCluster:
    """Run a job with these arguments of `Job.run`; the cluster that knows its results."""
    if arguments["partitions"] == 1 and arguments["reduce"] is not None:
        arguments = arguments | {"partitions": TASKS_MIN}
    cluster, plan = InlineCluster(peer), planned(arguments)
    pack, _ = packed(cluster, name, plan)  # what could not be sent is refused here too
    cluster.run(parse(pack).spec, plan.functions)
    return cluster


class InlineCluster(Cluster):
    """Has run one job, or a task of one."""

    def __init__(self, peer: Peer) -> None:
        self._peer = peer
        self._folder = Path(tempfile.mkdtemp(prefix="peerdisco-"))
        weakref.finalize(self, shutil.rmtree, self._folder, ignore_errors=True)
        self._numbers = count()
        self._outputs: list[list[str]] = []
        self._job: JobView
        self.ends_with_us = True
        self.renew()
        renew_in_children(self)

    def __getattr__(self, name: str) -> Any:
        if name != "session":
            raise AttributeError(name)
        self.session = self.real.session  # only a job that reads tags needs a cluster
        return self.session

    @property
    def real(self) -> Cluster:
        """The real cluster."""
        return connect(self._peer)

    def run(self, spec: JobSpec, functions: dict[str, Any]) -> None:
        """Run all tasks."""
        began = time.time_ns() / 1e9
        tasks = LocalTasks(self, spec, functions, self._folder)
        inputs = list(self._inputs(spec))
        parts = [Part(number, 0) for number in range(len(inputs))]
        before, made = 1, {(number, 0): [one] for number, one in enumerate(inputs)}
        stages = []
        for stage, step in enumerate(spec.stages):
            groups = group(step.grouping, parts, predecessors=before)
            parts, sources, made = [], made, {}
            for number, one in enumerate(groups):
                read = [part for source in one.sources for part in sources[source]]
                for segment in tasks.run(stage, number, one.label, read):
                    parts.append(Part(number, segment.label))
                    made.setdefault((number, segment.label), []).append(_as_input(segment, number))
            before = len(groups)
            stages.append(StageView(name=step.name, done=before))
            self._outputs.append([one.urls[0] for some in made.values() for one in some])
        self._job = JobView(
            name=spec.name,
            owner=spec.owner,
            state=JobState.READY,
            submitted_at=began,
            finished_at=time.time_ns() / 1e9,
            inputs=len(inputs),
            stages=tuple(stages),
            results=tuple((url,) for url in self._outputs[-1]),
            side_results=self._kept(tasks.side_results),
        )

    def run_one(
        self, spec: JobSpec, functions: dict[str, Any], stage: int, number: int
    ) -> ResultUrls:
        """Run one task of a job of the real cluster, on what it read there.

        Raises NotFound and BadJob.
        """
        if stage:
            urls = self.real.stage_outputs(spec.name, stage - 1)
            places = [(output_address(url), url) for url in urls]
            parts = [Part(one.task, one.label, node_of(url)) for one, url in places]
            read = [Input((url,), one.label, producer=one.task) for one, url in places]
        else:
            read = list(self._inputs(spec))
            parts = [Part(place, 0) for place in range(len(read))]
        groups = group(spec.stages[stage].grouping, parts, predecessors=1)
        if not 0 <= number < len(groups):
            name = spec.stages[stage].name
            raise NotFound(404, f"stage {name} of job {spec.name} has {len(groups)} tasks, from 0")
        if spec.stages[stage].concurrent and len(groups) > 1:  # they were numbered as they came
            raise BadJob(
                f"cannot tell what task {number} of the concurrent stage {spec.stages[stage].name} "
                "has read: debug a job in which that stage is not concurrent"
            )
        sources = {(part.producer, part.label): one for part, one in zip(parts, read, strict=True)}
        inputs = [sources[source] for source in groups[number].sources]
        tasks = LocalTasks(self, spec, functions, self._folder)
        segments = tasks.run(stage, number, groups[number].label, inputs)
        return ResultUrls([[Path(one.path).as_uri()] for one in segments], self)

    def _inputs(self, spec: JobSpec) -> Iterator[Input]:
        origins = spec.origins or [""] * len(spec.inputs)
        for urls, origin in zip(spec.inputs, origins, strict=True):
            for replicas in expand(self, [urls], token=default_token(write=False)):
                known = file_name(replicas)
                yield Input(readable(replicas), origin=origin or str(known or ""))

    def _kept(self, side_results: dict[str, bytes]) -> tuple[tuple[str, str], ...]:
        if not side_results:
            return ()
        path = self._folder / "side-results"
        with path.open("wb") as file:
            writer = RecordWriter(file)
            writer.write(Batch(list(side_results), list(side_results.values()), None))
            writer.close()
        return tuple((key, path.as_uri()) for key in side_results)

    # What `Job` asks of a cluster

    def slots(self) -> int:
        """See Cluster."""
        return 1

    def chunk_bytes(self, total: int) -> int:
        """See Cluster."""
        return max(1, min(size_for(total, 1), total // TASKS_MIN))

    def python(self) -> str:
        """See Cluster."""
        return ""

    def put_blob(self, body: Body, **_: Any) -> BlobView:
        """Keep a file here."""
        path = self._folder / f"file-{next(self._numbers)}"
        if isinstance(body, bytes):
            path.write_bytes(body)
        else:
            with body() as source, path.open("wb") as target:
                shutil.copyfileobj(source, target)
        return _LocalBlob(id=path.as_uri(), size=path.stat().st_size)

    def append(self, name: str, urls: Sequence[Sequence[str]], **_: Any) -> TagView:
        """No tag is needed: the files go with this object."""
        del urls
        return TagView(name=name, version=1)

    def job(self, name: str, **_: Any) -> JobView:
        """The status of the job, which has ended."""
        del name
        return self._job

    def events(self, name: str, **_: Any) -> tuple[EventView, ...]:
        """None: what tasks print is printed."""
        del name
        return ()

    def stage_outputs(self, name: str, stage: int) -> tuple[str, ...]:
        """See Cluster."""
        del name
        return tuple(self._outputs[stage])

    def kill(self, name: str) -> None:
        """The job has ended."""

    def purge(self, name: str) -> None:
        """The files go with this object."""


class _LocalBlob(BlobView, frozen=True, kw_only=True):
    @property
    def url(self) -> str:
        return self.id


def _as_input(segment: Segment, producer: int) -> Input:
    url = Path(segment.path).as_uri()
    return Input((url,), segment.label, segment.size, producer, segment.records)


def run_again(
    cluster: Cluster, job: str, task: str, arguments: dict[str, Any] | None, *, trusted: bool
) -> ResultUrls:
    """Run a task with the functions in `arguments`, or else with those that the cluster has."""
    view = cluster.job(job)
    if not task and view.error is not None and view.error.stage:
        task = f"{view.error.stage}:{view.error.task}"
    stage, _, number = task.rpartition(":")
    names = [one.name for one in view.stages]
    if stage not in names or not number.isdecimal():
        fault = f"has no task {task!r}" if task else "has no failed task"
        first = names[0] if names else "map"
        raise BadJob(f"job {job} {fault}: name one, as in debug('{first}:0')")
    if arguments is None and not trusted:
        raise BadJob(
            f"this program has not submitted {job}: pass trusted=True to load and run the "
            "functions that the cluster has of it"
        )
    try:
        data = cluster.job_pack(job)
    except NotFound as error:
        raise BadJob(
            f"cannot read the functions of {job}, perhaps from a node of an older version: {error}"
        ) from error
    pack = parse(data)
    functions = _loaded(data, pack) if arguments is None else planned(arguments).functions
    return InlineCluster(cluster).run_one(pack.spec, functions, names.index(stage), int(number))


def _loaded(data: bytes, pack: Pack) -> dict[str, Any]:
    """The functions in a job pack, which the caller trusts."""
    pickled, loader = payload(data, pack), PlainLoader()
    functions: dict[str, Any] = loader.load(pickled.functions, pickled.modules)
    return functions | {"params": loader.load(pickled.params, pickled.modules)}
