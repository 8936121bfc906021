"""The REST API of a node: one file for each subject, with its routes, responses and errors.

The rules for jobs, tags and groups are in their own packages. This one translates requests into
calls there, and results and errors into the messages of `peerdisco_common.rest`. `client_ports.py`
registers the routes with the web server, which has authorized each request that arrives here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol, TypeVar

from peerdisco.config import NodeConfig
from peerdisco.machine import Machine, with_overrides
from peerdisco.node.access.client_access import ClientAccess
from peerdisco.node.access.secret_store import SecretStore
from peerdisco.node.api.cluster.activity import ActivityApi
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.cluster.deployments import DeploymentsApi
from peerdisco.node.api.cluster.installer import InstallerApi
from peerdisco.node.api.cluster.metrics import MetricsApi
from peerdisco.node.api.cluster.nodes import NodesApi
from peerdisco.node.api.cluster.raft import RaftApi
from peerdisco.node.api.cluster.schedules import SchedulesApi
from peerdisco.node.api.cluster.secrets import SecretsApi
from peerdisco.node.api.cluster.settings import SettingsApi
from peerdisco.node.api.cluster.tokens import Issuer, TokensApi
from peerdisco.node.api.cluster.webhook import WebhookApi
from peerdisco.node.api.disco.blobs import DiscoBlobs
from peerdisco.node.api.disco.jobs import DiscoJobs
from peerdisco.node.api.disco.nodes import DiscoNodes
from peerdisco.node.api.disco.tags import DiscoTags
from peerdisco.node.api.disco.wire import proxied
from peerdisco.node.api.exporting import Exporting
from peerdisco.node.api.exports import ExportsApi
from peerdisco.node.api.jobs.bad_records import BadRecordsApi
from peerdisco.node.api.jobs.cache import CacheApi
from peerdisco.node.api.jobs.items import ItemsApi
from peerdisco.node.api.jobs.job_details import JobDetailsApi
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.api.jobs.outputs import OutputsApi
from peerdisco.node.api.jobs.rerun import RerunApi
from peerdisco.node.api.jobs.runs import RunsApi
from peerdisco.node.api.jobs.submissions import Submissions
from peerdisco.node.api.jobs.tasks import TasksApi
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.files import FilesApi
from peerdisco.node.api.storage.space import SpaceApi
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco.node.api.storage.upkeep import StorageApi
from peerdisco.node.coordination import Coordination
from peerdisco.node.coordination.retention import Retention
from peerdisco.node.joining.identity import Identity
from peerdisco.node.joining.layout_group import LayoutGroup
from peerdisco.node.notifications.notifier import Notifier
from peerdisco.node.output_cache.entries import EntryTags
from peerdisco.node.peers import Peers
from peerdisco.node.runner import Runner
from peerdisco.node.runner.config import ExportConfig
from peerdisco.node.schedules.scheduler import Scheduler
from peerdisco.node.status.feed import Feed
from peerdisco.node.status.load import Loads
from peerdisco.node.status.pauses import Pauses
from peerdisco.node.status.report_fetcher import ReportFetcher
from peerdisco.node.status.slots import Slots
from peerdisco.node.status.usage import UsageReader
from peerdisco_dht import Storage
from peerdisco_election import Inspector
from peerdisco_gossip import Membership
from peerdisco_webui.http.routes import Route


class Subject(Protocol):
    """A part of the API that has its own routes, such as jobs or tags."""

    def routes(self) -> tuple[Route, ...]:
        """The routes of this part."""


S = TypeVar("S", bound=Subject)


class Api:
    """All subjects, built from the components of a node. A new subject is one more line here.

    Args:
        invitations: Issues join commands and client strings.
        name_of: The display name of a node, by its id.
    """

    def __init__(
        self,
        *,
        machine: Machine,
        config: NodeConfig,
        identity: Identity,
        membership: Membership,
        raft: Inspector,
        storage: Storage,
        peers: Peers,
        entries: EntryTags,
        layout_group: LayoutGroup,
        pauses: Pauses,
        slots: Slots,
        runner: Runner,
        coordination: Coordination,
        retention: Retention,
        loads: Loads,
        usage: UsageReader,
        report_fetcher: ReportFetcher,
        feed: Feed,
        settings: SettingsApi,
        invitations: Issuer,
        name_of: Callable[[str], str],
        access: ClientAccess,
        secrets: SecretStore,
        scheduler: Scheduler,
        notifier: Notifier,
    ) -> None:
        self._routes: list[Route] = []
        add, jobs, outputs = self._add, coordination.jobs, coordination.outputs
        submissions = Submissions(machine.wall_time, machine.entropy, storage)
        cluster = ClusterApi(
            identity,
            config,
            loads,
            lambda: storage.layout,
            lambda: tuple(map(name_of, storage.awaited())),
            asyncio.get_running_loop().time,
            name_of,
            layout_group.join_after_s,
            feed.since,
            machine.build,
            jobs.default_failed_inputs,
        )

        self.cluster = add(cluster)
        self.metrics = add(MetricsApi(cluster, usage, lambda: self.schedules.list()))
        self.settings = add(settings)
        self.nodes = add(NodesApi(cluster, pauses, slots))
        self.activity = add(ActivityApi(cluster, self.nodes, report_fetcher, feed))
        on_revoked = scheduler.pause_for_token
        self.tokens = add(TokensApi(machine, access, invitations, membership.members, on_revoked))
        self.schedules = add(SchedulesApi(scheduler, access, machine.entropy))
        self._add_secrets(secrets, notifier, machine, config.name)
        self.deployments = add(DeploymentsApi(machine, config, access, invitations))
        add(InstallerApi(machine, config, identity, access, invitations, self.tokens))
        self._add_data(machine, storage, peers)
        self.storage = add(StorageApi(storage, layout_group, membership.alive, name_of))
        self.jobs = add(JobsApi(jobs, name_of, submissions.pack, coordination.items))
        self.runs = add(RunsApi(self.jobs, storage, identity.secret.cluster_id))
        self.space = add(SpaceApi(storage.tree, retention, self.tags))
        self._add_job_details(coordination, storage, name_of)
        self.outputs = add(OutputsApi(outputs, runner.read_segment, runner.check_segment, peers))
        self.exports = add(self._make_exports(machine, runner, coordination))
        self.rerun = add(RerunApi(storage, coordination, submissions.unique_name))
        self.cache = add(CacheApi(entries, coordination.details))
        self.raft = add(RaftApi(raft, name_of))
        disco = DiscoJobs(jobs, self.jobs, outputs, storage, self.blobs, submissions, self.outputs)
        self._add_disco(disco, machine, storage, access)

    def routes(self) -> tuple[Route, ...]:
        return tuple(map(self.runs.add_fence, self._routes))

    def _add(self, subject: S) -> S:
        self._routes += subject.routes()
        return subject

    def _add_secrets(
        self, secrets: SecretStore, notifier: Notifier, machine: Machine, node: str
    ) -> None:
        self._add(SecretsApi(secrets, notifier.store))
        self._add(WebhookApi(notifier, secrets, machine.entropy, node))

    def _add_data(self, machine: Machine, storage: Storage, peers: Peers) -> None:
        self.blobs: BlobsApi = self._add(BlobsApi(storage, peers.movers))
        self.tags: TagsApi = self._add(TagsApi(storage, self.blobs))
        self.files = self._add(FilesApi(storage, self.tags, self.blobs, machine.wall_time))

    def _add_job_details(
        self, coordination: Coordination, storage: Storage, name_of: Callable[[str], str]
    ) -> None:
        self.tasks = self._add(TasksApi(coordination.details, name_of))
        self.job_details = self._add(JobDetailsApi(self.jobs, coordination.details, name_of))
        self.bad_records = self._add(BadRecordsApi(coordination.jobs, storage.blobs))
        self.items = self._add(ItemsApi(coordination.items))

    def _make_exports(self, machine: Machine, runner: Runner, jobs: Coordination) -> ExportsApi:
        limits = with_overrides(machine.setting, "exports", ExportConfig())
        exporting = Exporting(
            machine.start_exporter, limits, self.blobs, self.outputs, runner.read_segment
        )
        return ExportsApi(exporting, self.jobs, jobs, self.tags, self.blobs)

    def _add_disco(
        self, jobs: DiscoJobs, machine: Machine, storage: Storage, access: ClientAccess
    ) -> None:
        """Add subjects of Disco's REST, whose clients may also address a node as their proxy."""
        tags = DiscoTags(self.tags, self.storage, access.policy().verify)
        subjects: tuple[Subject, ...] = (
            DiscoBlobs(self.blobs, self.cluster.members, machine.wall_time, tags.who),
            tags,
            jobs,
            DiscoNodes(storage, self.cluster, self.nodes, self.storage, self.jobs),
        )
        routes = [route for subject in subjects for route in subject.routes()]
        self._routes += [*routes, *map(proxied, routes)]
