"""Deploys to several hosts, in an order that keeps their cluster available.

Hosts are installed and joined in parallel, and a failed host does not stop the others. Running
nodes are restarted or removed one at a time, and there the first failure ends the rollout.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound, Refused, Unavailable
from peerdisco.client.target import parse_http, parse_target
from peerdisco.client.transport.session import Session, responds_at
from peerdisco.deploy.python_change import PythonChange
from peerdisco.deploy.ssh import HostFailed
from peerdisco.deploy.target import Builds, NodeSetup, TargetHost, is_storing
from peerdisco.errors import NoCluster, PeerdiscoError
from peerdisco.security.tokens import ADDRESSES_MAX, CLIENT_PREFIX, JOIN_PREFIX, Token, parse_token
from peerdisco_common.addresses import Address, is_loopback
from peerdisco_common.display import few
from peerdisco_common.rest.messages import Level, MemberState
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_common.units import size

PARALLEL_HOSTS_MAX = 8
POLL_S = 0.5
CALM_POLLS = 3
"""The number of consecutive polls that must find the cluster safe, since gossip lags."""
STORAGE_WAIT_S = 120.0
"""How long to wait for a new node to store data; its host may be configured `no-storage`."""
CONFLICT = 409


class Rollout:
    """Deploys to several hosts.

    A failure on one host is reported by its `TargetHost`. Other failures raise PeerdiscoError.

    Args:
        peer: The cluster's address; if empty, the hosts' own cluster, else `default`, else a new
            one.
        timeout_s: The timeout of each wait for the cluster.

    Attributes:
        cluster: The connection to the cluster, once it responds.
    """

    def __init__(
        self, targets: Sequence[TargetHost], peer: str, default: str, timeout_s: float
    ) -> None:
        self._targets = targets
        self._peer = peer
        self._is_peer_given = bool(peer)
        self._default = default
        self._timeout_s = timeout_s
        self._pool = ThreadPoolExecutor(PARALLEL_HOSTS_MAX)
        self._waited_s = 0.0
        self._public: dict[str, Address | None] = {}
        self._python_change: PythonChange | None = None
        self.cluster: Cluster | None = None

    def deploy(self, builds: Builds, *, upgrade: bool) -> None:
        """Make each host a running member of the cluster. With `upgrade`, replace its build."""
        self._connect()
        for target in self._healthy():
            target.check(upgrade=upgrade)
        if self._peer and not any(host.cluster and not host.is_running for host in self._targets):
            self._reach_cluster()  # fail before anything is installed if the cluster is unreachable
        build_of = {host: host.choose_build(builds, upgrade=upgrade) for host in self._healthy()}
        setup_of = {host: host.desired_setup(build_of[host], upgrade=upgrade) for host in build_of}
        changed = [host for host in setup_of if host.needs_restart(setup_of[host])]
        self._run_in_parallel(lambda host: host.install(build_of[host], setup_of[host].build))
        if upgrade and changed:
            self._check_python_change([*setup_of])
        for target in self._healthy():
            if target.cluster and target.is_running and target not in changed:
                target.done("start", "runs already")
        # Members that are down need no token, and the cluster may need them.
        down = [host for host in self._targets if host.cluster and not host.is_running]
        self._run_in_parallel(lambda host: host.start(setup_of[host]), down)
        # If no cluster exists yet, the first host creates one.
        if not self._peer and not any(host.cluster for host in self._targets):
            self._create_cluster(setup_of.get(self._targets[0]))
        if not self._healthy():
            return
        cluster = self._reach_cluster()
        new = [host for host in self._healthy() if not host.cluster]
        if new:
            join = _join_token(cluster)
            self._run_in_parallel(lambda host: host.start(setup_of[host], join), new)
            self._check_membership(cluster)
        restarted = [host for host in changed if host not in new]
        self._run_one_by_one(lambda host: self._restart(host, setup_of[host]), restarted)
        self._finish(is_strict=bool(restarted))
        if upgrade and self._healthy():
            self._move_schedules(self._python_change or PythonChange(cluster, []))

    def remove(self, *, force: bool) -> None:
        """Drain and delete each host's node. With `force`, skip draining and keep the data."""
        self._connect()
        # A node without data may have ended by itself, and has nothing to hand over.
        ended = [
            host for host in self._targets if not host.is_running and not is_storing(host.setup)
        ]
        to_drain = [
            host for host in self._healthy() if host.cluster and host not in ended and not force
        ]
        if to_drain:
            leaving = [host.node for host in to_drain]
            if all(
                node.id in leaving or not node.storage for node in self._reach_cluster().members()
            ):
                raise PeerdiscoError(
                    "no node would be left to take the data, so nothing was removed. To stop the "
                    "whole cluster and keep its data on the hosts, add --force"
                )
        others = [host for host in self._targets if host not in to_drain]
        self._run_in_parallel(
            lambda host: host.remove(with_data=host in ended and not force), others
        )
        self._run_one_by_one(self._drain_and_remove, to_drain)

    def client_string(self) -> str:
        """Return a value for PEERDISCO that names several nodes, or "" if `peer` was given."""
        if self._is_peer_given or self.cluster is None:
            return ""
        target = self.cluster.session.target
        return str(Token(CLIENT_PREFIX, target.fingerprint, target.token, self._addresses()))

    def close(self) -> None:
        self._pool.shutdown(wait=False, cancel_futures=True)
        for target in self._targets:
            target.close()
        if self.cluster is not None:
            self.cluster.session.close()

    def _connect(self) -> None:
        self._run_in_parallel(TargetHost.connect)
        unknown = [host for host in self._healthy() if host.unknown_key]
        for target in unknown:  # in this thread, which Ctrl-C interrupts
            _attempt(TargetHost.confirm_key, target)
        self._run_in_parallel(TargetHost.connect, unknown)
        if not any(host.cluster and host.client for host in self._targets):
            self._peer = self._peer or self._default

    def _create_cluster(self, setup: NodeSetup | None) -> None:
        """Create the cluster on the first host, and fail all hosts if that does not work.

        No other host is tried, because even a failed start may have created a cluster.
        """
        first = self._targets[0]
        if setup is not None:
            self._run_in_parallel(lambda host: host.start_first_node(setup), [first])
        if first.has_failed:
            for target in self._healthy():
                target.fail(
                    f"not started, because the first node, {first.host}, has failed", "start"
                )

    def _reach_cluster(self) -> Cluster:
        """Connect to the cluster through any of its nodes."""
        if self.cluster is None:
            source = next((host for host in self._targets if host.cluster and host.client), None)
            if not self._peer and source is None:
                raise NoCluster(
                    "no host has an open client port: set PEERDISCO to a client string of the "
                    "hosts' cluster"
                )
            target = parse_target(self._peer or (source.client if source else ""))
            if not self._peer:
                same_cluster = (
                    host for host in self._targets if source and host.cluster == source.cluster
                )
                hosts = [host for host in same_cluster if host.client]
                public = filter(None, map(self._find_public_address, hosts))
                own = (parse_target(host.client).addresses[0] for host in hosts)
                target = replace(target, addresses=(*public, *own))
            cluster = Cluster(Session(target))
            try:
                cluster.status()
            except (NoCluster, Refused) as error:
                advice = "To make a new cluster, unset PEERDISCO, and `peer` in `peerdisco config`"
                reason = str(error).partition(". Start one")[0].removesuffix(".")
                if not self._peer:
                    advice = "Open that port to this machine, or set PEERDISCO; then repeat this"
                    reason = reason.partition(". Check that")[0]
                raise NoCluster(f"cannot use the cluster: {reason}. {advice}") from None
            self.cluster = cluster
            if target.fingerprint:  # learn more addresses, since the named node may be restarted
                addresses = tuple(dict.fromkeys((*target.addresses, *self._addresses())))
                self.cluster = Cluster(Session(replace(target, addresses=addresses)))
                cluster.session.close()
        self._check_membership(self.cluster)
        return self.cluster

    def _addresses(self) -> tuple[tuple[str, int], ...]:
        assert self.cluster is not None
        members = [member for member in self.cluster.members() if member.state is MemberState.ALIVE]
        members.sort(key=lambda member: not member.storage)
        addresses = filter(None, (parse_http(member.http) for member in members))
        advertised = tuple(address for address in addresses if not is_loopback(address[0]))
        target = self.cluster.session.target
        if advertised and not responds_at(advertised[0], target):
            # This machine is probably outside the nodes' network, so keep the public addresses.
            hosts = (host for host in self._healthy() if host.client)
            public = filter(None, map(self._find_public_address, hosts))
            saved = parse_target(self._default) if self._default else target
            earlier = saved.addresses if saved.fingerprint == target.fingerprint else ()
            known = dict.fromkeys((*public, *target.addresses, *earlier))
            advertised = (*(address for address in known if address not in advertised), *advertised)
        return (advertised or target.addresses)[:ADDRESSES_MAX]

    def _find_public_address(self, host: TargetHost) -> Address | None:
        """Return a host's client port at its ssh address, if its own address does not respond."""
        if host.node not in self._public:
            own, public = host.client_addresses()
            is_needed = own != public and not responds_at(own, parse_target(host.client))
            self._public[host.node] = public if is_needed else None
        return self._public[host.node]

    def _check_membership(self, cluster: Cluster) -> None:
        cluster_id = cluster.status().facts.cluster
        for target in self._healthy():
            if target.cluster not in ("", cluster_id):
                target.fail("its node belongs to another cluster: --remove it from that first")

    def _check_python_change(self, hosts: list[TargetHost]) -> None:
        """Stop before the first restart unless all hosts and schedules can use the new Python."""
        self._python_change = change = PythonChange(self._reach_cluster(), hosts)
        if not change.old_pythons:
            return
        failed = [f"{host.host} has failed; see above" for host in self._targets if host.has_failed]
        if problems := failed or change.list_schedule_problems():
            heading = "no node was upgraded, because the upgrade changes their Python version:"
            raise PeerdiscoError("\n".join([heading, *problems]))

    def _move_schedules(self, change: PythonChange) -> None:
        last = self._healthy()[-1]
        outcomes = change.move_schedules()
        for outcome in outcomes:
            if not outcome.problem:
                last.done("join", outcome.describe())
        if problems := [outcome.describe() for outcome in outcomes if outcome.problem]:
            raise PeerdiscoError("\n".join(problems))

    def _restart(self, target: TargetHost, setup: NodeSetup) -> None:
        self._wait([target], "start", lambda: self._why_unsafe([]), CALM_POLLS)
        if change := self._python_change:
            self._wait([target], "start", lambda: self._why_unsafe([]) or change.why_needed(target))
        target.start(setup)
        self._wait([target], "join", lambda: self._why_unsafe([target]), CALM_POLLS)

    def _finish(self, *, is_strict: bool) -> None:
        """Wait until the hosts are full members. With `is_strict`, wait for other nodes too."""
        targets = self._healthy()
        try:
            self._wait(targets, "join", lambda: self._why_unsafe(targets, is_strict=is_strict))
        except PeerdiscoError as error:
            for target in targets:
                target.fail(str(error), "join")
        names = {member.id: member.name for member in self._reach_cluster().members()}
        for target in self._healthy():
            target.done("join", f"is the member {names.get(target.node, target.node)}")

    def _why_unsafe(self, targets: Sequence[TargetHost], *, is_strict: bool = True) -> str:
        """Return the reason to keep waiting for the cluster after deploying to `targets`.

        The result is empty once the cluster is as safe as it can be.
        """
        assert self.cluster is not None
        members = {member.id: member for member in self.cluster.members()}
        alive = {member.id for member in members.values() if member.state is MemberState.ALIVE}
        if absent := [str(target.host) for target in targets if target.node not in alive]:
            return f"the cluster does not hear from {few(absent)}; is port 8990 open, UDP and TCP?"
        storing = (target.node for target in targets if is_storing(target.setup))
        without_data = [node for node in storing if not members[node].storage]
        if without_data:
            # A node that is in the layout but stores nothing was drained, so do not wait for it.
            in_layout = {node.id for node in self.cluster.layout().nodes}
            if self._waited_s < STORAGE_WAIT_S and not in_layout.issuperset(without_data):
                return "new nodes store data after half a minute"
        status = self.cluster.status()
        is_down = any(member.storage and member.id not in alive for member in members.values())
        if is_down or status.verdict.level is Level.DANGER:
            return status.verdict.headline if is_strict else ""
        return status.facts.lacking[0].what if status.facts.lacking else ""

    def _drain_and_remove(self, target: TargetHost) -> None:
        cluster = self._reach_cluster()
        if not target.is_running:
            raise HostFailed(
                "the node on this host is not running, so it cannot hand over its data: start it "
                "by deploying again, or add --force and then run `peerdisco layout remove NODE "
                "--force`"
            )
        self._wait([target], "drain", lambda: self._why_unsafe([]))
        target.begin("drain", "moving its data to other nodes")
        with suppress(NotFound):  # a node without data is not in the layout
            if any(
                node.id == target.node and node.state == "up" for node in cluster.layout().nodes
            ):
                cluster.change_layout(LayoutRequest(action=LayoutAction.DRAIN, node=target.node))
        cluster.pause_node(target.node, "it is being removed")
        self._wait([target], "drain", lambda: self._why_not_drained(target), CALM_POLLS)
        target.done("drain", "other nodes have all its data")
        target.remove(with_data=True)
        self._wait([target], "remove", lambda: self._why_not_forgotten(target))
        target.done("remove", "the cluster no longer expects it")

    def _why_not_drained(self, target: TargetHost) -> str:
        """Try to remove a draining node from the storage layout.

        Returns the reason why the node cannot be stopped yet, or an empty string.
        """
        assert self.cluster is not None
        layout = self.cluster.layout()
        members = self.cluster.members()
        for node in layout.nodes:
            if node.id == target.node and node.state != "gone":
                if node.leaving_blobs > 0:
                    return f"{size(node.leaving_bytes)} left to move"
                try:  # the cluster refuses this while anything would be lost
                    self.cluster.change_layout(_removal(target))
                except Refused as error:
                    if error.status != CONFLICT:
                        raise
                    return str(error)
        if any(member.id == target.node and member.slots_busy for member in members):
            return "its last tasks are still running"
        others = [member for member in members if member.id != target.node]
        votes = sum(
            member.state is MemberState.ALIVE and member.name in layout.voters for member in others
        )
        if votes <= len(layout.voters) // 2:
            return "the layout's Raft group needs its vote"
        return self._why_unsafe([])

    def _why_not_forgotten(self, target: TargetHost) -> str:
        """Ask the cluster to forget a stopped node. Return what is still pending, or ""."""
        assert self.cluster is not None
        for node in self.cluster.layout().nodes:
            if node.id == target.node:
                if not node.alive:
                    with suppress(NotFound):
                        self.cluster.change_layout(_removal(target, force=True))
                return "the cluster has yet to notice that it has left"
        return self._why_unsafe([])

    def _wait(
        self, targets: Sequence[TargetHost], step: str, obstacle: Callable[[], str], polls: int = 1
    ) -> None:
        """Poll until `obstacle` has returned an empty string `polls` times in a row.

        Raises HostFailed on timeout.
        """
        began = time.monotonic()
        clear_polls = 0
        while True:
            self._waited_s = time.monotonic() - began
            try:
                reason = obstacle()
            except (NoCluster, Unavailable) as error:
                reason = str(error)
            clear_polls = 0 if reason else clear_polls + 1
            if clear_polls >= polls:
                return
            if reason and self._waited_s > self._timeout_s:
                raise HostFailed(
                    f"still waiting after {self._timeout_s:g} s: {reason}. See `peerdisco status`, "
                    "then repeat this command, perhaps with a longer --timeout"
                )
            if reason:
                for target in targets:
                    target.begin(step, f"waiting: {reason}")
            time.sleep(POLL_S)

    def _run_in_parallel(
        self, step: Callable[[TargetHost], None], among: Iterable[TargetHost] | None = None
    ) -> None:
        chosen = [
            host for host in (self._targets if among is None else among) if not host.has_failed
        ]
        list(self._pool.map(lambda host: _attempt(step, host), chosen))

    def _run_one_by_one(
        self, step: Callable[[TargetHost], None], targets: Sequence[TargetHost]
    ) -> None:
        failed = None
        for target in [host for host in targets if not host.has_failed]:
            if failed is not None:
                target.fail(f"left as it was, since {failed.host} has failed")
                continue
            _attempt(step, target)
            failed = target if target.has_failed else None

    def _healthy(self) -> list[TargetHost]:
        return [host for host in self._targets if not host.has_failed]


def _attempt(step: Callable[[TargetHost], None], target: TargetHost) -> None:
    try:
        step(target)
    except (PeerdiscoError, OSError, ValueError) as error:
        target.fail(str(error))


def _join_token(cluster: Cluster) -> str:
    token = parse_token(cluster.join_command(), JOIN_PREFIX)
    if all(is_loopback(host) for host, _ in token.addresses):
        raise PeerdiscoError(
            "other machines cannot join this cluster, whose nodes are on loopback: restart one "
            "node with --advertise and without --listen, or unset PEERDISCO to make a new cluster"
        )
    return f"{token}\n"


def _removal(target: TargetHost, *, force: bool = False) -> LayoutRequest:
    return LayoutRequest(action=LayoutAction.REMOVE, node=target.node, force=force)
