"""Creates all components of a node, and connects them. `node.py` runs them.

Only this module knows every component. It passes to each component what that component needs from
the others.
"""

from functools import partial
from typing import TYPE_CHECKING

from peerdisco import __version__
from peerdisco.config import DiscoClients, NodeConfig
from peerdisco.jobpack import PYTHON, read_spec
from peerdisco.machine import Machine, MetadataStore, with_overrides
from peerdisco.node.access.client_access import ClientAccess
from peerdisco.node.access.invitations import Invitations
from peerdisco.node.access.secret_store import SecretStore
from peerdisco.node.access.token_list import TokenList
from peerdisco.node.api import Api
from peerdisco.node.api.cluster.settings import SettingsApi
from peerdisco.node.api.masking import mask_credentials
from peerdisco.node.coordination import Coordination, CoordinationConfig, Policy, Ports
from peerdisco.node.coordination.catalog.job_records import is_over, owner_of
from peerdisco.node.coordination.cleanup.retention import Retention, RetentionConfig
from peerdisco.node.coordination.limits.tag_memo_store import TagMemoStore
from peerdisco.node.joining.address_check import AddressCheck
from peerdisco.node.joining.bootstrap import Bootstrap
from peerdisco.node.joining.clocks import ClockCheck, warn_of_wrong_clocks
from peerdisco.node.joining.display_names import Names
from peerdisco.node.joining.identity import Identity
from peerdisco.node.joining.layout_group import LayoutGroup
from peerdisco.node.joining.members import ClusterMembers, PermanentMembers
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.joining.release_check import ReleaseCheck
from peerdisco.node.joining.seed_joiner import SeedJoiner
from peerdisco.node.notifications import hazards
from peerdisco.node.notifications.core import NotificationsConfig
from peerdisco.node.notifications.notifier import Notifier
from peerdisco.node.notifications.sender import Sender
from peerdisco.node.notifications.store import NotificationStore
from peerdisco.node.output_cache.entries import EntryTags
from peerdisco.node.output_cache.sweeper import ReuseConfig, Sweeper
from peerdisco.node.peers import Peers
from peerdisco.node.recovery import rollback
from peerdisco.node.recovery.directory_watch import DirectoryWatch
from peerdisco.node.recovery.probes import Probes
from peerdisco.node.recovery.recovery import ClusterRecovery
from peerdisco.node.recovery.survivors import Survivors
from peerdisco.node.runner import ExecutionConfig, JobServices, Runner
from peerdisco.node.runner.job_variables import JobVariables
from peerdisco.node.schedules.scheduler import Scheduler
from peerdisco.node.status import schedule_alerts, webhook_alerts
from peerdisco.node.status.facts import (
    BUILD_KEY,
    FACTS_KEY,
    LAYOUT_GROUP,
    NodeFacts,
    facts_of,
    facts_of_workers,
    says_ephemeral,
)
from peerdisco.node.status.feed import Feed
from peerdisco.node.status.load import Loads, Weakest
from peerdisco.node.status.member_log import MemberLog
from peerdisco.node.status.pauses import Pauses
from peerdisco.node.status.report_fetcher import ReportFetcher
from peerdisco.node.status.reports import MembershipView, Reports
from peerdisco.node.status.retention_warning import RetentionWarning
from peerdisco.node.status.safety import omit_ended_jobs
from peerdisco.node.status.sides import has_split_off
from peerdisco.node.status.slots import Slots
from peerdisco.node.status.usable import Faults
from peerdisco.node.status.usage import UsageReader
from peerdisco.spec.shuffle.moves import MoversConfig
from peerdisco_common.addresses import Address, format_address, is_loopback
from peerdisco_common.codec import encode
from peerdisco_common.urls import is_internal_tag
from peerdisco_dht import (
    PlannerConfig,
    Storage,
    StorageConfig,
    StorageContext,
    StorageError,
    StorageNode,
)
from peerdisco_election import (
    Groups,
    Inspector,
    Network,
    RaftConfig,
    RaftError,
    is_damaged,
)
from peerdisco_gossip import (
    Datagrams,
    GossipConfig,
    MemberChanged,
    Membership,
    MemberState,
)

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

EXCHANGE = "gossip/exchange"
JOIN_AFTER_S = {True: 2.0, False: 30.0}
"""How long a node must be alive before it stores data. The key is `NodeConfig.local`."""


class Node:
    """The connected components of one cluster node.

    Some components need each other. In that case, the one that is created first receives a lambda
    that looks up the other.
    """

    def __init__(
        self,
        machine: Machine,
        config: NodeConfig,
        identity: Identity,
        log: MetadataStore,
        index: MetadataStore,
        datagrams: Datagrams,
    ) -> None:
        self.config = config
        self.identity = identity
        self.machine = machine
        self.stores = (log, index)
        self.settings = SettingsApi(machine, config)
        self.hosts = [config.http_host, config.advertise[0], *config.names]
        me = identity.node_id
        self.security = machine.transport_security(identity.secret.raw, identity.private_key)

        self.peers = Peers(
            me,
            self.security,
            self._address_of,
            self._on_frame,
            self._on_link_lost,
            failures=(RaftError, StorageError, OSError),
            movers=lambda at: machine.movers(at, self._with_overrides("movers", MoversConfig())),
        )
        self.membership = self._make_membership(datagrams)
        self._connect_membership()
        self.names = Names(machine.disk, self.membership, lambda: self.storage.layout)
        self._name_of = self.names.of
        self._faults = Faults(self.membership)
        self.members = ClusterMembers(
            self.membership, lambda: self.storage.layout, self._name_of, self._faults
        )
        self.reachability = Reachability(datagrams)
        self.address_check = AddressCheck(self.peers, self.reachability)
        self.bootstrap = Bootstrap(me, self.peers, self.reachability, lambda: self.storage.layout)

        self.groups = self._make_groups(log, datagrams)
        self.storage = self._make_storage(log, index, datagrams)
        self._make_access()
        self._refuse_outdated_peers()
        self.entries = EntryTags(self.storage, machine.wall_time, machine.entropy)
        self.layout_group = LayoutGroup(
            StorageNode(me, config.zone, config.capacity),
            config.stores,
            self.groups,
            self.peers,
            self.membership,
            self.storage,
            self._with_overrides("layout", PlannerConfig(join_after_s=JOIN_AFTER_S[config.local])),
            is_ephemeral=config.is_ephemeral,
        )
        self.seed_joiner = SeedJoiner(machine.disk, self.membership, self.reachability)

        self.pauses = Pauses(me, machine.disk, self.peers, self.membership, machine.wall_time)
        self.slots = Slots(config.slots, machine.disk, self.peers, self.membership, self._on_slots)
        self.clock = ClockCheck(me, self.peers, self.membership, machine.wall_time)
        self.runner = self._make_runner()
        coordination = self._coordination_config()
        self._wire = coordination.wire
        ports = self._coordination_ports()
        self.coordination = Coordination(ports, coordination)
        self.retention = self._make_retention(ports)
        self._make_recovery(log, index)
        self.scheduler = self._make_scheduler(ports)
        self.notifier = self._make_notifier()
        self._make_observers(datagrams)
        self.api = self._make_api()

    def _make_access(self) -> None:
        """Create the components that hold the tokens of clients and the secrets of jobs."""
        machine = self.machine
        registers = self.storage.registers
        cluster_secret = self.identity.secret
        tokens = TokenList(registers, machine.disk, machine.wall_time)
        self.access: ClientAccess = ClientAccess(machine, self.config, cluster_secret, tokens)
        self.invitations = Invitations(self.config, self.identity, self.membership, self.access)
        self._secrets = SecretStore(
            registers, cluster_secret.job_secrets_key, machine.entropy, machine.wall_time
        )
        self._variables = JobVariables(self._secrets.values, machine.program_environment)

    def _refuse_outdated_peers(self) -> None:
        self.releases = ReleaseCheck(self.identity.node_id, self.membership, self.storage)
        # An upgraded node calls these methods before gossip has spread its new release.
        self.peers.refuse(self.releases.is_refused, except_for=(EXCHANGE, rollback.METHOD))

    def _make_recovery(self, log: MetadataStore, index: MetadataStore) -> None:
        """Create the components that detect a restored disk, and continue without lost nodes."""
        machine = self.machine
        self.rollback_guard = rollback.RollbackGuard(
            machine, log, index, self.peers, self.membership, lambda: self.storage.layout
        )
        self.probes = Probes(
            machine.disk,
            self.peers,
            self.reachability,
            self.membership,
            lambda: len(self.storage.layout.nodes) < 2,
            is_ephemeral=self.config.is_ephemeral,
        )
        self.directory_watch = DirectoryWatch(machine.disk, self.identity)
        rebuilders = {LAYOUT_GROUP: self.layout_group.recreate_log}
        damaged = partial(is_damaged, log)
        self._raft = Inspector(self.groups, self.peers, self.members.alive, damaged, rebuilders)
        list_voterless = self.coordination.groups.voterless.groups
        self.survivors = Survivors(machine.disk, log, self.peers, self.groups, list_voterless)
        self.recovery = ClusterRecovery(
            membership=self.membership,
            members=self.members,
            storage=self.storage,
            layout_group=self.layout_group,
            raft=self._raft,
            jobs=self.coordination.jobs,
            survivors=self.survivors,
            name_of=self._name_of,
        )

    def _make_observers(self, datagrams: Datagrams) -> None:
        """Create the components that collect the data for the metrics and the web UI."""
        machine = self.machine
        me = self.identity.node_id
        jobs = self.coordination.groups

        def read_own_view() -> MembershipView:
            return MembershipView(tuple(self.membership.permanent()), self.storage.layout.epoch)

        ledger = self.coordination.agent.ledger
        self.usage = UsageReader(machine, self.runner, ledger, self.storage, jobs, self.groups)
        self.reports = Reports(
            machine, self.peers, self.runner, ledger, jobs, self.usage, read_own_view
        )
        self.loads = Loads(
            me,
            self.membership,
            datagrams,
            self.runner,
            ledger.taken,
            self.storage,
            self._find_weakest_groups,
            self._depends_on_one_zone,
            self.reports.memory_used,
        )
        self.report_fetcher = ReportFetcher(
            me, self.peers, self.membership, machine.wall_time, read_own_view, self._name_of
        )
        self.feed = Feed(me, machine.wall_time, self._name_of)
        self.membership.subscribe(self.feed.on_member)
        self.storage.subscribe(self.feed.on_layout)

    def _connect_membership(self) -> None:
        self.peers.serve(EXCHANGE, self.membership.serve_exchange)
        self.membership.subscribe(self._on_member)
        self.membership.subscribe(MemberLog(self.identity.node_id, self.machine.log).on_change)

    def _coordination_config(self) -> CoordinationConfig:
        defaults = CoordinationConfig(policy=Policy(self.config.policy))
        return self._with_overrides("coordination", defaults)

    def _with_overrides[C: DataclassInstance](self, component: str, config: C) -> C:
        return with_overrides(self.settings.look_up, component, config)

    def _make_membership(self, datagrams: Datagrams) -> Membership:
        return Membership(
            self.identity.node_id,
            self.identity.generation,
            self.config.advertise,
            datagrams,
            self._exchange,
            self._with_overrides(
                "gossip", GossipConfig.local() if self.config.local else GossipConfig()
            ),
            self.machine.rng("gossip"),
            says_ephemeral,
        )

    def _make_groups(self, log: MetadataStore, datagrams: Datagrams) -> Groups:
        return Groups(
            self.identity.node_id,
            log,
            Network(self.peers.links, datagrams, self._address_of),
            self.machine.rng("election"),
            self._with_overrides("raft", RaftConfig()),
            generation=self.identity.generation,
        )

    def _make_storage(
        self, log: MetadataStore, index: MetadataStore, datagrams: Datagrams
    ) -> Storage:
        site = StorageContext(
            me=self.identity.node_id,
            log=log,
            index=index,
            disk=self.machine.disk,
            rpc=self.peers,
            members=PermanentMembers(self.membership, lambda: self.storage.layout, self._faults),
            rng=self.machine.rng("storage"),
            entropy=self.machine.entropy,
            config=self._with_overrides("storage", StorageConfig()),
            wall_time=self.machine.wall_time,
            token_key=self.identity.secret.tag_token_key,
            is_ephemeral=self.config.is_ephemeral,
            is_internal_tag=is_internal_tag,
            check_tag=self.machine.check_tag,
        )
        # An ephemeral node stores nothing, so it must stay out of other nodes' routing tables.
        for_lookups = None if site.is_ephemeral else datagrams
        return Storage(
            site,
            datagrams=for_lookups,
            owner_of=owner_of,
            is_over=lambda key, value: is_over(key, value, self.machine.wall_time()),
            busy=lambda: bool(self.runner.running()),
        )

    def _make_runner(self) -> Runner:
        config = self.config
        execution = ExecutionConfig(
            slots=config.slots,
            memory_bytes_max=config.task_memory_bytes,
            memory_bytes_shared=config.record_memory_bytes,
        )
        # The runner must exist before coordination, so these lambdas look coordination up late.
        services = JobServices(
            side_result=lambda *args: self.coordination.outputs.side_result(*args),
            more_inputs=lambda *args: self.coordination.agent.more_inputs(*args),
            logged_pack=lambda *args: self.coordination.jobs.logged_pack(*args),
            find_bundle=lambda *args: self.coordination.outputs.bundle(*args),
            add_entries=self.entries.add,
            lend=lambda *args: self.coordination.agent.lend(*args),
            calls=lambda *args: self.coordination.agent.ask_for_calls(*args),
            variables=self._variables,
            client_of_run=self.invitations.client_of_run,
        )
        return Runner(
            self.identity.node_id,
            config.name,
            self.machine,
            self.storage.blobs,
            self.peers,
            services,
            self._with_overrides("execution", execution),
            memory_bytes=config.memory_bytes,
            gpus=config.gpus,
            labels=config.labels,
            client=format_address(self.invitations.http_address)
            if is_loopback(config.http_host)
            else "",
        )

    def make_sweeper(self) -> Sweeper:
        config = self._with_overrides("reuse", ReuseConfig())
        return Sweeper(
            self.entries, self.storage.collector.is_first, self.machine.wall_time, config
        )

    def _make_retention(self, ports: Ports) -> Retention:
        def find_wrong_clocks() -> tuple[str, ...]:
            members = map(self.membership.member, self.membership.permanent())
            return warn_of_wrong_clocks([member for member in members if member])

        config = self._with_overrides("retention", RetentionConfig())
        is_first = self.storage.collector.is_first
        warning = RetentionWarning(self.storage, self.membership)
        jobs = self.coordination.jobs
        return Retention(ports, jobs, is_first, find_wrong_clocks, config, warning.update)

    def _make_scheduler(self, ports: Ports) -> Scheduler:
        return Scheduler(
            ports,
            self.coordination.jobs,
            self.access.tokens,
            lambda: self.storage.layout,
            self.machine.entropy,
            partial(self.membership.set_metadata, schedule_alerts.KEY),
            self.survivors.is_pausing,
        )

    def _make_notifier(self) -> Notifier:
        config = self._with_overrides("notifications", NotificationsConfig())
        store = NotificationStore(self.storage.registers)
        return Notifier(
            store,
            Sender(self.machine, store, self._secrets, self.identity.secret.cluster_id, config),
            self.scheduler,
            lambda: self.storage.layout,
            lambda: self.api.cluster.health(),
            mask_credentials,
            partial(self.membership.set_metadata, webhook_alerts.KEY),
            hazards.HazardCheck(
                self._secrets,
                self.scheduler,
                self._list_python_versions,
                partial(self.membership.set_metadata, hazards.KEY),
            ),
            config,
        )

    def _coordination_ports(self) -> Ports:
        return Ports(
            me=self.identity.node_id,
            rpc=self.peers,
            members=self.members,
            groups=self.groups,
            registers=self.storage.registers,
            blobs=self.storage.blobs,
            tags=self.storage.tags,
            usage=self.storage.usage,
            entries=self.entries,
            execution=self.runner,
            pauses=self.pauses,
            wall_time=self.machine.wall_time,
            rng=self.machine.rng("coordination"),
            read_spec=lambda pack: read_spec(pack, self._list_python_versions),
            usable_bytes=self.storage.health.usable_bytes,
            memo_store=self.machine.memo_store or partial(TagMemoStore, self.storage),
            is_ephemeral=self.config.is_ephemeral,
            on_forgetting=self.storage.on_forgetting,
            admit=self._variables.admit,
            end_run=lambda *args: self.coordination.end_run(*args),
            is_recovering=lambda: self.survivors.is_recovering(),
        )

    def _find_weakest_groups(self) -> Weakest:
        """Find the Raft groups that are closest to losing their majority.

        Returns how many more voters they can lose, and their names. The number is -1 for groups
        without a majority, including jobs that have lost every voter.
        """
        spare, groups = self._raft.find_most_endangered()
        voterless = self.coordination.groups.voterless.groups()
        if voterless:
            groups = sorted({*voterless, *(groups if spare < 0 else ())})
            spare = -1
        return spare, omit_ended_jobs(groups, self.coordination.groups.list_ended_groups(), spare)

    def _depends_on_one_zone(self) -> bool:
        """Return True if losing one failure zone would break a Raft group that this node leads.

        A group breaks when it loses its majority.
        """
        zones = {node.id: node.zone for node in self.storage.layout.nodes}

        def zone_of(node: str) -> str:
            member = None if node in zones else self.membership.member(node)
            facts = facts_of(member.metadata.get(FACTS_KEY) if member else None)
            return zones.get(node) or facts.zone or node

        return any(zones.values()) and self._raft.needs_zone(zone_of)

    def _make_api(self) -> Api:
        return Api(
            machine=self.machine,
            config=self.config,
            identity=self.identity,
            membership=self.membership,
            storage=self.storage,
            peers=self.peers,
            entries=self.entries,
            layout_group=self.layout_group,
            pauses=self.pauses,
            slots=self.slots,
            runner=self.runner,
            coordination=self.coordination,
            retention=self.retention,
            loads=self.loads,
            usage=self.usage,
            report_fetcher=self.report_fetcher,
            feed=self.feed,
            settings=self.settings,
            invitations=self.invitations,
            name_of=self._name_of,
            access=self.access,
            secrets=self._secrets,
            scheduler=self.scheduler,
            notifier=self.notifier,
            recovery=self.recovery,
            former_address=self.rollback_guard.former_address,
        )

    def _list_python_versions(self) -> list[str]:
        living = filter(None, map(self.membership.member, self.membership.alive()))
        return [facts.python for facts in facts_of_workers(living)]

    async def announce_facts(self) -> None:
        """Publish this node's name, version and resources by gossip."""
        space = await self.machine.disk.space()
        facts = NodeFacts(
            name=self.config.name,
            version=__version__,
            python=PYTHON,
            http=format_address(self.invitations.http_address),
            slots=self.slots.count,
            stores=self.config.stores,
            zone=self.config.zone,
            capacity=self.config.capacity,
            total_bytes=space.total_bytes,
            wire=(1, self._wire),
            trusts_network=self.config.disco_clients is DiscoClients.TRUSTED_NETWORK,
            memory_bytes=self.config.memory_bytes,
            gpus=len(self.config.gpus),
            labels=self.config.labels,
            platform=self.machine.platform,
            is_ephemeral=self.config.is_ephemeral,
            has_tls=not is_loopback(self.config.http_host),
        )
        self.membership.set_metadata(FACTS_KEY, encode(facts))
        if build := self.machine.build:
            self.membership.set_metadata(BUILD_KEY, build.encode())

    async def _on_slots(self) -> None:
        self.runner.resize(self.slots.count)
        self.coordination.agent.demand.adapt()
        await self.announce_facts()

    async def on_moved(self) -> None:
        """Handle a change of this node's IP address: accept it in requests, and gossip it."""
        if self.invitations.address[0] not in self.hosts:
            self.hosts.append(self.invitations.address[0])
        await self.announce_facts()

    # Events that pass between components.

    def _on_member(self, change: MemberChanged) -> None:
        member = change.member
        if member.id != self.identity.node_id and member.state is not change.previous:
            self.groups.failure_hint(member.id, suspected=member.state is not MemberState.ALIVE)
            if member.state is MemberState.DEAD:
                self.runner.shuffle.on_node_dead(member.id)

    async def _exchange(self, address: Address, request: bytes, *, timeout: float) -> bytes:
        """Exchange member lists with the node at `address`.

        If that node is already a known member, the existing connection to it is reused.
        """
        resident = self.membership.find_settled_member(address)
        if resident is not None:
            return await self.peers.call(resident, EXCHANGE, request, timeout=timeout)
        return await self.peers.call_address(address, EXCHANGE, request, timeout=timeout)

    def _on_frame(self, peer: str, frame: bytes) -> None:
        if self.releases.is_refused(peer):
            return
        # The forced recoveries of another side would make this side's Raft groups resign.
        layout = self.storage.layout
        if peer not in layout.lost and not has_split_off(self.membership.member(peer), layout):
            self.groups.receive(peer, frame)

    def _on_link_lost(self, peer: str) -> None:
        """Tell Raft and gossip that a peer refuses connections.

        That is faster evidence of a crash than a timeout, so an election can start at once.
        """
        self.groups.link_lost(peer)
        self.membership.suspect(peer, "its TCP port refuses connections")

    def _address_of(self, node: str) -> Address | None:
        return None if self.releases.is_refused(node) else self.membership.address_of(node)
