"""The REST API of a node, with one module for each resource, such as jobs or tags.

The rules for jobs, tags and Raft groups are in their own packages. This package translates requests
into calls to those packages, and translates results and errors into the messages of
`peerdisco_common.rest`. The web server authorizes each request before it calls a handler.

A method named `_handle_...` parses an HTTP request and builds the response. The public methods
beside it take plain arguments, so that the web UI and Disco's API can call them too.

`client_ports.py` registers the routes with the web server, and `openapi/` describes them.
"""

import asyncio
import copy
from collections.abc import Callable

from peerdisco.config import NodeConfig
from peerdisco.machine import Machine, with_overrides
from peerdisco.node.access.client_access import ClientAccess
from peerdisco.node.access.invitations import Invitations
from peerdisco.node.access.secret_store import SecretStore
from peerdisco.node.api.cluster.activity import ActivityApi
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.cluster.deployments import DeploymentsApi
from peerdisco.node.api.cluster.installer import InstallerApi
from peerdisco.node.api.cluster.metrics import MetricsApi
from peerdisco.node.api.cluster.nodes import NodesApi
from peerdisco.node.api.cluster.raft import RaftApi
from peerdisco.node.api.cluster.recovery import RecoveryApi
from peerdisco.node.api.cluster.schedules import SchedulesApi
from peerdisco.node.api.cluster.secrets import SecretsApi
from peerdisco.node.api.cluster.settings import SettingsApi
from peerdisco.node.api.cluster.tokens import TokensApi
from peerdisco.node.api.cluster.webhook import WebhookApi
from peerdisco.node.api.disco.blobs import DiscoBlobs
from peerdisco.node.api.disco.jobs import DiscoJobs
from peerdisco.node.api.disco.nodes import DiscoNodes
from peerdisco.node.api.disco.tags import DiscoTags
from peerdisco.node.api.disco.wire import add_proxy_prefix
from peerdisco.node.api.diversion import add_diversion
from peerdisco.node.api.exporting import ExportRunner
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
from peerdisco.node.api.openapi.document import DocumentApi
from peerdisco.node.api.redaction import Redacting, add_redaction
from peerdisco.node.api.storage.batches import BatchesApi
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.files import FilesApi
from peerdisco.node.api.storage.space import SpaceApi
from peerdisco.node.api.storage.table_uploads import TableAwareTags
from peerdisco.node.api.storage.tag_routes import TagRoutes
from peerdisco.node.api.storage.upkeep import StorageApi
from peerdisco.node.coordination import Coordination
from peerdisco.node.coordination.cleanup.retention import Retention
from peerdisco.node.joining.identity import Identity
from peerdisco.node.joining.layout_group import LayoutGroup
from peerdisco.node.notifications.notifier import Notifier
from peerdisco.node.output_cache.entries import EntryTags
from peerdisco.node.peers import Peers
from peerdisco.node.recovery.recovery import ClusterRecovery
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
from peerdisco_gossip import Membership
from peerdisco_webui.http.routes import Route, list_routes


class Api:
    """Builds the handlers of all REST resources from a node's components, and lists their routes.

    The web UI reads its data through the attributes, such as `jobs` and `tags`.

    Args:
        invitations: Builds join commands and connection strings for clients.
        name_of: Returns the display name for a node ID.
    """

    def __init__(
        self,
        *,
        machine: Machine,
        config: NodeConfig,
        identity: Identity,
        membership: Membership,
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
        invitations: Invitations,
        name_of: Callable[[str], str],
        access: ClientAccess,
        secrets: SecretStore,
        scheduler: Scheduler,
        notifier: Notifier,
        recovery: ClusterRecovery,
        former_address: Callable[[], str],
    ) -> None:
        self._routes = list(list_routes(DocumentApi()))
        add = self._add
        submissions = Submissions(machine.wall_time, machine.entropy, storage)
        cluster = ClusterApi(
            identity=identity,
            config=config,
            members=loads,
            layout=lambda: storage.layout,
            awaited=lambda: tuple(map(name_of, storage.find_blocking_nodes())),
            now=asyncio.get_running_loop().time,
            name_of=name_of,
            join_after_s=layout_group.join_after_s,
            since=feed.since,
            build=machine.build,
            file_view=machine.file_view,
            job_defaults=coordination.jobs.get_defaults,
            former_address=former_address,
            usable=scheduler.ports.members,
        )
        self.cluster = add(cluster)
        self.metrics = add(MetricsApi(cluster, usage, lambda: self.schedules.list()))
        self.settings = add(settings)
        self.nodes = add(NodesApi(cluster, pauses, slots))
        self.activity = add(ActivityApi(cluster, self.nodes, report_fetcher, feed))
        self.tokens = add(TokensApi(machine, access, invitations, scheduler.pause_for_token))
        self.schedules = add(SchedulesApi(scheduler, access, machine.entropy))
        self._add_secrets(secrets, notifier, machine, config.name)
        self.deployments = add(DeploymentsApi(machine, config, access, invitations))
        add(InstallerApi(machine, config, identity, access, invitations, self.tokens))
        self._add_data(machine, storage, peers, name_of)
        self.storage = add(StorageApi(storage, layout_group, membership.alive, name_of))
        self.jobs = add(JobsApi(coordination.jobs, name_of, submissions.pack, coordination.items))
        self.runs = add(RunsApi(self.jobs, storage, identity.secret.cluster_id))
        self.space = add(SpaceApi(storage.tree, retention, self.tags))
        self._add_job_details(coordination, storage, entries, name_of)
        self._add_outputs(machine, runner, coordination, peers)
        self.rerun = add(RerunApi(storage, coordination, scheduler.store, submissions.unique_name))
        self._add_recovery(recovery)
        self._add_disco(machine, storage, access, coordination, submissions)

    def routes(self) -> tuple[Route, ...]:
        """Return all routes of the API.

        A program that runs as a job may be restarted in a new attempt. Routes that change data
        reject requests from the older attempts.
        """
        fenced = map(self.runs.add_fence, map(add_redaction, self._routes))
        return tuple(add_diversion(self.cluster.explain_diversion, route) for route in fenced)

    def restrict(self) -> Api:
        """Return the resources from which the web UI builds the pages of read-only sessions."""
        restricted = copy.copy(self)
        for name in ("bad_records", "job_details", "runs", "schedules", "storage", "tasks"):
            setattr(restricted, name, Redacting(getattr(self, name)))
        vars(restricted).update(
            jobs=Redacting(self.jobs, "list"), exports=Redacting(self.exports, "results_preview")
        )
        return restricted

    def _add[R](self, resource: R) -> R:
        self._routes += list_routes(resource)
        return resource

    def _add_secrets(
        self, secrets: SecretStore, notifier: Notifier, machine: Machine, node: str
    ) -> None:
        self._add(SecretsApi(secrets, notifier.store))
        self._add(WebhookApi(notifier, secrets, machine.entropy, node))

    def _add_recovery(self, recovery: ClusterRecovery) -> None:
        self.raft = self._add(RaftApi(recovery.raft, recovery.name_of))
        self._add(RecoveryApi(recovery, self.cluster))

    def _add_data(
        self, machine: Machine, storage: Storage, peers: Peers, name_of: Callable[[str], str]
    ) -> None:
        self.blobs: BlobsApi = self._add(BlobsApi(storage, peers.movers, name_of))
        self.tags: TableAwareTags = TableAwareTags(storage, lambda: self.exports.runner)
        self._add(BatchesApi(self.blobs, storage.health.usable_bytes))
        self._add(TagRoutes(self.tags, self.blobs))
        self.files = self._add(FilesApi(storage, self.tags, self.blobs, machine.wall_time))

    def _add_job_details(
        self,
        coordination: Coordination,
        storage: Storage,
        entries: EntryTags,
        name_of: Callable[[str], str],
    ) -> None:
        self.tasks = self._add(TasksApi(coordination.details, name_of))
        self.job_details = self._add(JobDetailsApi(self.jobs, coordination.details, name_of))
        self.bad_records = self._add(BadRecordsApi(coordination.jobs, storage.blobs))
        self.items = self._add(ItemsApi(coordination.items, self.jobs))
        self.cache = self._add(CacheApi(entries, coordination.details))

    def _add_outputs(
        self, machine: Machine, runner: Runner, coordination: Coordination, peers: Peers
    ) -> None:
        self.outputs: OutputsApi = self._add(
            OutputsApi(
                coordination.outputs, runner.files.read_segment, runner.files.check_segment, peers
            )
        )
        limits = with_overrides(machine.setting, "exports", ExportConfig())
        export_runner = ExportRunner(
            machine.start_exporter, limits, self.blobs, self.outputs, runner.files.read_segment
        )
        self.exports: ExportsApi = self._add(
            ExportsApi(export_runner, self.jobs, coordination, self.tags, self.blobs)
        )

    def _add_disco(
        self,
        machine: Machine,
        storage: Storage,
        access: ClientAccess,
        coordination: Coordination,
        submissions: Submissions,
    ) -> None:
        """Add the routes of Disco's legacy REST API, with variants for clients behind a proxy."""
        jobs = DiscoJobs(
            jobs=coordination.jobs,
            views=self.jobs,
            outputs=coordination.outputs,
            storage=storage,
            blobs=self.blobs,
            submissions=submissions,
            segments=self.outputs,
        )
        tags = DiscoTags(self.tags, self.storage, access.policy().verify)
        resources = (
            DiscoBlobs(self.blobs, self.cluster.members, machine.wall_time, tags.identify_caller),
            tags,
            jobs,
            DiscoNodes(storage, self.cluster, self.nodes, self.storage, self.jobs),
        )
        routes = [route for resource in resources for route in resource.routes()]
        self._routes += [*routes, *map(add_proxy_prefix, routes)]
