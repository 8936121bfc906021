"""`Rollout`: a deployment to several hosts, in the order that keeps their cluster whole.

Hosts are installed and joined in parallel, and one that fails does not stop the others. Running
nodes are restarted or removed one at a time, and there the first failure ends the rollout.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound, Refused, Unavailable
from peerdisco.client.target import parse_http, parse_target
from peerdisco.client.transport.session import Session
from peerdisco.deploy.ssh import HostFailed
from peerdisco.deploy.target import Builds, NodeSetup, TargetHost, is_storing
from peerdisco.errors import NoCluster, PeerdiscoError
from peerdisco.security.tokens import ADDRESSES_MAX, CLIENT_PREFIX, JOIN_PREFIX, Token, parse_token
from peerdisco_common.addresses import is_loopback
from peerdisco_common.display import few
from peerdisco_common.rest.messages import Level, MemberState
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_common.units import size

PARALLEL_HOSTS_MAX = 8
POLL_S = 0.5
CALM_POLLS = 3
"""How many polls in a row must find the cluster safe: gossip reports a restart with a delay."""
STORAGE_WAIT_S = 120.0
"""How long to wait for a new node to store data; its host may be configured `no-storage`."""
CONFLICT = 409


class Rollout:
    """Deploys to several hosts. A host reports its own failure; other errors are PeerdiscoError.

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
        self._default, self._is_peer_given = default, bool(peer)
        self._targets, self._peer, self._timeout_s = targets, peer, timeout_s
        self._pool = ThreadPoolExecutor(PARALLEL_HOSTS_MAX)
        self._waited_s = 0.0
        self.cluster: Cluster | None = None

    def deploy(self, builds: Builds, *, upgrade: bool) -> None:
        """Make each host a running member; with `upgrade`, one that runs this build."""
        self._connect()
        for target in self._healthy():
            target.check(upgrade=upgrade)
        if self._peer and not any(one.cluster and not one.is_running for one in self._targets):
            self._reach()  # fail before anything is installed if the cluster is unreachable
        build = {one: one.choose_build(builds, upgrade=upgrade) for one in self._healthy()}
        wanted = {one: one.wanted(build[one], upgrade=upgrade) for one in build}
        changed = [one for one in wanted if one.needs_restart(wanted[one])]
        self._each(lambda one: one.install(build[one], wanted[one].build))
        for target in self._healthy():
            if target.cluster and target.is_running and target not in changed:
                target.done("start", "runs already")
        # Members that are down need no token, and the cluster may need them.
        down = [one for one in self._targets if one.cluster and not one.is_running]
        self._each(lambda one: one.start(wanted[one]), down)
        if not self._peer and not any(one.cluster for one in self._targets):
            self._found(wanted.get(self._targets[0]))
        if not self._healthy():
            return
        cluster = self._reach()
        new = [one for one in self._healthy() if not one.cluster]
        if new:
            join = _join_token(cluster)
            self._each(lambda one: one.start(wanted[one], join), new)
            self._check_membership(cluster)
        restarted = [one for one in changed if one not in new]
        self._in_turn(lambda one: self._restart(one, wanted[one]), restarted)
        self._finish(is_strict=bool(restarted))

    def remove(self, *, force: bool) -> None:
        """Drain each host's node and delete it; with `force`, only stop it and keep its data."""
        self._connect()
        # A node without data may have ended by itself, and has nothing to hand over.
        ended = [one for one in self._targets if not one.is_running and not is_storing(one.setup)]
        members = [one for one in self._healthy() if one.cluster and one not in ended and not force]
        if members:
            leaving = [one.node for one in members]
            if all(one.id in leaving or not one.storage for one in self._reach().members()):
                raise PeerdiscoError(
                    "no node would be left to take the data, so nothing was removed. To stop the "
                    "whole cluster and keep its data on the hosts, add --force"
                )
        others = [one for one in self._targets if one not in members]
        self._each(lambda one: one.remove(with_data=one in ended and not force), others)
        self._in_turn(self._drain_and_remove, members)

    def client_string(self) -> str:
        """A value for PEERDISCO that names several nodes; empty if `peer` was given."""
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
        self._each(TargetHost.connect)
        unknown = [one for one in self._healthy() if one.unknown_key]
        for target in unknown:  # in this thread, which Ctrl-C interrupts
            _attempt(TargetHost.confirm_key, target)
        self._each(TargetHost.connect, unknown)
        if not any(one.cluster and one.client for one in self._targets):
            self._peer = self._peer or self._default

    def _found(self, setup: NodeSetup | None) -> None:
        """Found the cluster on the first host. Never try another: a failed start may found one."""
        first = self._targets[0]
        if setup is not None:
            self._each(lambda one: one.found(setup), [first])
        if first.has_failed:
            for target in self._healthy():
                target.fail(f"not started, since the cluster begins on {first.host}", "start")

    def _reach(self) -> Cluster:
        """Connect to the cluster through any of its nodes."""
        if self.cluster is None:
            source = next((one for one in self._targets if one.cluster and one.client), None)
            if not self._peer and source is None:
                raise NoCluster("no host has an open client port: set PEERDISCO to their cluster")
            target = parse_target(self._peer or (source.client if source else ""))
            if not self._peer:
                ours = (one for one in self._targets if source and one.cluster == source.cluster)
                more = (parse_target(one.client).addresses[0] for one in ours if one.client)
                target = replace(target, addresses=tuple(more))
            cluster = Cluster(Session(target))
            try:
                cluster.status()
            except (NoCluster, Refused) as error:
                advice = "To make a new cluster, unset PEERDISCO, and `peer` in `peerdisco config`"
                if not self._peer:
                    advice = "Open that port to this machine, or set PEERDISCO; then repeat this"
                reason = str(error).partition(". Start one")[0]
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
        members = [one for one in self.cluster.members() if one.state is MemberState.ALIVE]
        members.sort(key=lambda one: not one.storage)
        found = filter(None, (parse_http(one.http) for one in members))
        public = tuple(one for one in found if not is_loopback(one[0]))
        return (public or self.cluster.session.target.addresses)[:ADDRESSES_MAX]

    def _check_membership(self, cluster: Cluster) -> None:
        ours = cluster.status().facts.cluster
        for target in self._healthy():
            if target.cluster not in ("", ours):
                target.fail("its node belongs to another cluster: --remove it from that first")

    def _restart(self, target: TargetHost, setup: NodeSetup) -> None:
        self._wait([target], "start", lambda: self._unsafe([]), CALM_POLLS)
        target.start(setup)
        self._wait([target], "join", lambda: self._unsafe([target]), CALM_POLLS)

    def _finish(self, *, is_strict: bool) -> None:
        """Wait until the hosts are full members; only `is_strict` also waits for other nodes."""
        targets = self._healthy()
        try:
            self._wait(targets, "join", lambda: self._unsafe(targets, is_strict=is_strict))
        except PeerdiscoError as error:
            for target in targets:
                target.fail(str(error), "join")
        names = {one.id: one.name for one in self._reach().members()}
        for target in self._healthy():
            target.done("join", f"is the member {names.get(target.node, target.node)}")

    def _unsafe(self, targets: Sequence[TargetHost], *, is_strict: bool = True) -> str:
        """Say why the cluster, with these hosts, is not yet as safe as it can be; "" if it is."""
        assert self.cluster is not None
        members = {one.id: one for one in self.cluster.members()}
        alive = {one for one in members if members[one].state is MemberState.ALIVE}
        if absent := [str(one.host) for one in targets if one.node not in alive]:
            return f"the cluster does not hear from {few(absent)}; is port 8990 open, UDP and TCP?"
        if new := [
            one for one in targets if is_storing(one.setup) and not members[one.node].storage
        ]:
            drained = [one.id for one in self.cluster.layout().nodes]
            if self._waited_s < STORAGE_WAIT_S and any(one.node not in drained for one in new):
                return "new nodes store data after half a minute"
        status = self.cluster.status()
        is_down = any(one.storage and one.id not in alive for one in members.values())
        if is_down or status.verdict.level is Level.DANGER:
            return status.verdict.headline if is_strict else ""
        return status.facts.lacking[0].what if status.facts.lacking else ""

    def _drain_and_remove(self, target: TargetHost) -> None:
        cluster = self._reach()
        if not target.is_running:
            raise HostFailed(
                "its node is not running, so it cannot hand over its data: start it by deploying "
                "again, or add --force and then run `peerdisco layout remove NODE --force`"
            )
        self._wait([target], "drain", lambda: self._unsafe([]))
        target.begin("drain", "moving its data to other nodes")
        with suppress(NotFound):  # a node without data is not in the layout
            if any(one.id == target.node and one.state == "up" for one in cluster.layout().nodes):
                cluster.change_layout(LayoutRequest(action=LayoutAction.DRAIN, node=target.node))
        cluster.pause_node(target.node, "it is being removed")
        self._wait([target], "drain", lambda: self._undrained(target), CALM_POLLS)
        target.done("drain", "other nodes have all its data")
        target.remove(with_data=True)
        self._wait([target], "remove", lambda: self._remembered(target))
        target.done("remove", "the cluster no longer expects it")

    def _undrained(self, target: TargetHost) -> str:
        assert self.cluster is not None
        layout, members = self.cluster.layout(), self.cluster.members()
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
        if any(one.id == target.node and one.slots_busy for one in members):
            return "its last tasks are running"
        others = [one for one in members if one.id != target.node]
        votes = sum(one.state is MemberState.ALIVE and one.name in layout.voters for one in others)
        if votes <= len(layout.voters) // 2:
            return "the layout's Raft group needs its vote"
        return self._unsafe([])

    def _remembered(self, target: TargetHost) -> str:
        """Ask the cluster to forget a stopped node; returns what is still awaited, if anything."""
        assert self.cluster is not None
        for node in self.cluster.layout().nodes:
            if node.id == target.node:
                if not node.alive:
                    with suppress(NotFound):
                        self.cluster.change_layout(_removal(target, force=True))
                return "the cluster has yet to notice that it has left"
        return self._unsafe([])

    def _wait(
        self, targets: Sequence[TargetHost], step: str, obstacle: Callable[[], str], polls: int = 1
    ) -> None:
        """Wait until several polls in a row find no obstacle. Raises HostFailed."""
        began, calm = time.monotonic(), 0
        while True:
            self._waited_s = time.monotonic() - began
            try:
                why = obstacle()
            except (NoCluster, Unavailable) as error:
                why = str(error)
            calm = 0 if why else calm + 1
            if calm >= polls:
                return
            if why and self._waited_s > self._timeout_s:
                raise HostFailed(
                    f"still waiting after {self._timeout_s:g} s: {why}. See `peerdisco status`, "
                    "then repeat this command, perhaps with a longer --timeout"
                )
            for target in targets if why else ():
                target.begin(step, f"waiting: {why}")
            time.sleep(POLL_S)

    def _each(
        self, step: Callable[[TargetHost], None], among: Iterable[TargetHost] | None = None
    ) -> None:
        chosen = [one for one in (self._targets if among is None else among) if not one.has_failed]
        list(self._pool.map(lambda one: _attempt(step, one), chosen))

    def _in_turn(self, step: Callable[[TargetHost], None], targets: Sequence[TargetHost]) -> None:
        failed = None
        for target in [one for one in targets if not one.has_failed]:
            if failed is not None:
                target.fail(f"left as it was, since {failed.host} has failed")
                continue
            _attempt(step, target)
            failed = target if target.has_failed else None

    def _healthy(self) -> list[TargetHost]:
        return [one for one in self._targets if not one.has_failed]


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
            "with --advertise and without --listen, or unset PEERDISCO to make a new cluster"
        )
    return f"{token}\n"


def _removal(target: TargetHost, *, force: bool = False) -> LayoutRequest:
    return LayoutRequest(action=LayoutAction.REMOVE, node=target.node, force=force)
