"""The REST API of a node: one file for each subject, with its routes, its answers and its refusals.

The rules for jobs, tags and groups are in their own packages. This one translates requests into
calls there, and results and errors into the messages of `peerdisco_webui`. `node.py` registers the
routes with the web server, which has authorized each request that arrives here.
"""

from __future__ import annotations

from collections.abc import Callable

from peerdisco.api.blobs import BlobsApi
from peerdisco.api.cluster import ClusterApi
from peerdisco.api.disco.blobs import DiscoBlobs
from peerdisco.api.disco.jobs import DiscoJobs
from peerdisco.api.disco.nodes import DiscoNodes
from peerdisco.api.disco.tags import DiscoTags
from peerdisco.api.disco.wire import proxied
from peerdisco.api.jobs import JobsApi
from peerdisco.api.nodes import NodesApi
from peerdisco.api.outputs import OutputsApi
from peerdisco.api.raft import RaftApi
from peerdisco.api.rerun import RerunApi
from peerdisco.api.storage import StorageApi
from peerdisco.api.tags import TagsApi
from peerdisco.api.tasks import TasksApi
from peerdisco_dht import Storage
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access


class Api:
    """All subjects.

    Args:
        files: Holds blobs and tags.
        cluster: The cluster itself, and its nodes.
        jobs: Those in it, their tasks and outputs, how they run again, and Disco's REST of them.
        storage: Tells how the storage is.
        raft: The groups.
        wall_time: Seconds since the epoch.
        verify: What a token of the cluster allows.
    """

    cluster: ClusterApi
    nodes: NodesApi
    blobs: BlobsApi
    tags: TagsApi
    storage: StorageApi
    jobs: JobsApi
    tasks: TasksApi
    outputs: OutputsApi
    rerun: RerunApi
    raft: RaftApi
    disco_blobs: DiscoBlobs
    disco_tags: DiscoTags
    disco_jobs: DiscoJobs
    disco_nodes: DiscoNodes

    def __init__(
        self,
        files: Storage,
        cluster: tuple[ClusterApi, NodesApi],
        jobs: tuple[JobsApi, TasksApi, OutputsApi, RerunApi, DiscoJobs],
        storage: StorageApi,
        raft: RaftApi,
        wall_time: Callable[[], float],
        verify: Callable[[str], Access],
    ) -> None:
        self.blobs = BlobsApi(files)
        self.tags = TagsApi(files, self.blobs)
        self.cluster, self.nodes = cluster
        self.storage, self.raft = storage, raft
        self.jobs, self.tasks, self.outputs, self.rerun, self.disco_jobs = jobs
        self.disco_nodes = DiscoNodes(files, *cluster, storage, self.jobs)
        self.disco_tags = DiscoTags(self.tags, storage, verify)
        self.disco_blobs = DiscoBlobs(
            self.blobs, self.cluster.members, wall_time, self.disco_tags.who
        )

    def routes(self) -> tuple[Route, ...]:
        """The routes."""
        disco = (
            *self.disco_blobs.routes(),
            *self.disco_tags.routes(),
            *self.disco_jobs.routes(),
            *self.disco_nodes.routes(),
        )
        return (
            *self.cluster.routes(),
            *self.nodes.routes(),
            *self.blobs.routes(),
            *self.tags.routes(),
            *self.storage.routes(),
            *self.jobs.routes(),
            *self.tasks.routes(),
            *self.outputs.routes(),
            *self.rerun.routes(),
            *self.raft.routes(),
            *disco,
            *map(proxied, disco),
        )
