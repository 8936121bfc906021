"""Tests Raft alone under many concurrent faults, and then checks that it recovers.

Two groups of three voters on four nodes, each with the real driver, links, datagrams and a store.
Clients append to replicated ledgers, repeat appends with an unknown outcome, and read. Machines
lose power, processes are killed and paused, networks split, disks are slow, full or failing; half
of all faults or more hit a leader. Members change and rejoin, and leadership is transferred.

Checked: the rules of Raft (`rules/raft.py`), in cores and stores; that appends and reads are
linearizable and no append is lost or duplicated; that all members are equal in the end; and that
after the fault phase every group works again.
"""

import asyncio
import errno
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, cast

from peerdisco_election import Group, RaftConfig, RaftError
from peerdisco_sim.checkers.raft import RaftChecker
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.rules.histories import AppendHistory
from peerdisco_sim.rules.linearizability import NEVER
from peerdisco_sim.rules.list_append import Append, Read, judge
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.scenarios.raft_node import GroupPlan, LedgerRequest, RaftNode, ask
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.node import SimNode

if TYPE_CHECKING:
    from peerdisco.node.assembly import Node
    from peerdisco_sim.streams import Stream

FAULT_PHASE_S = 2.0
RECOVERY_S = 20.0
REQUEST_TIMEOUT_S = 2.5
CLIENTS = {"one": 2, "two": 1}
"""The number of clients for each Raft group."""

GROUPS = tuple(CLIENTS)
CONFIG = RaftConfig(
    election_timeout=0.4,
    heartbeat_interval=0.15,
    evidence_delay_min=0.005,
    evidence_delay_max=0.05,
    resend_interval=0.08,
)


class RaftRun:
    """One run of the Raft scenario, with its nodes, clients and faults."""

    def __init__(self, arena: Arena) -> None:
        self.world = arena.world
        self.draws = self.world.stream("storm")
        self.cluster = arena.cluster = Cluster(self.world, self._serve)
        self.names = [f"n{number}" for number in range(1, arena.schedule.nodes + 1)]
        self.histories = {group: AppendHistory() for group in GROUPS}
        self.processes: dict[str, RaftNode] = {}
        self._changing: dict[str, RaftNode] = {}
        self.operations = 0
        self._config = self._draw_config(self.draws)
        self._leader_share = self.draws.choice([0.5, 0.9])
        size = min(3, len(self.names))
        founders = {"one": self.names[:size], "two": self.names[-size:]}
        self._plans = {group: GroupPlan(voters, voters) for group, voters in founders.items()}
        self._addresses: dict[str, str] = {}
        self._ready = arena.ready
        RaftChecker(arena).begin()

    @staticmethod
    def _draw_config(draws: Stream) -> RaftConfig:
        """Choose random Raft settings, such as tiny batches or frequent snapshots.

        The delay of notices, `notice_delay`, varies too.
        """
        return replace(
            CONFIG,
            append_entries_max=draws.choice([1, 3, 4096]),
            inflight_appends_max=draws.choice([2, 64]),
            notice_delay=draws.choice([0.0, 0.005, 0.05]),
            snapshot_entries=draws.choice([8, 40, 100_000]),
            trailing_entries=draws.choice([0, 5]),
            snapshot_step_bytes=64,
            snapshot_chunk_bytes=draws.choice([64, 512 << 10]),
        )

    def run(self) -> int:
        """Run the fault phase, then the recovery phase; return the number of operations."""
        for name in self.names:
            node = self.cluster.start(name)
            self._addresses[name] = node.ip
        self.world.run_for(0.5)
        for _ in range(self.draws.randint(6, 12)):
            self.world.after(self.draws.uniform(0.0, FAULT_PHASE_S), self._disturb)
        self.world.after(FAULT_PHASE_S, self._recover)
        self.cluster.client(self._clients, timeout=FAULT_PHASE_S + 2 * RECOVERY_S)
        self._compare()
        return self.operations

    async def _serve(self, machine: SimNode) -> None:
        process = RaftNode(machine, self._addresses, self._config, self._plans)
        self.processes[machine.name] = process
        self._ready.observe(machine.name, cast("Node", process))
        await process.run()

    # Clients.

    async def _clients(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for group in GROUPS:
                for number in range(CLIENTS[group]):
                    tasks.create_task(self._client(group, f"{group}{number}"))

    async def _client(self, group: str, me: str) -> None:
        """Send operations throughout the fault phase and once more after it, within a timeout."""
        history = self.histories[group]
        draws = self.world.stream("client", me)
        number = 0
        async with asyncio.timeout(FAULT_PHASE_S + RECOVERY_S):
            done = False
            while not done:
                done = self.world.now > FAULT_PHASE_S + 0.5
                if draws.random() < 0.3:
                    began = self.world.now
                    entries = await self._ask(LedgerRequest(group, None), draws)
                    if entries is not None:
                        history.reads.append(Read(began, self.world.now, entries, me))
                number += 1
                await self._append(group, me, f"{me}.{number}", draws)
                await asyncio.sleep(draws.uniform(0.0, 0.12))

    async def _append(self, group: str, me: str, token: str, draws: Stream) -> None:
        """Retry an append until it is acknowledged."""
        appends = self.histories[group].appends
        began = self.world.now
        number = len(appends)
        appends.append(Append(began, NEVER, (token,), me))
        while (entries := await self._ask(LedgerRequest(group, token.encode()), draws)) is None:
            pass
        appends[number] = Append(began, self.world.now, (token,), me, seen=entries)

    async def _ask(self, request: LedgerRequest, draws: Stream) -> tuple[str, ...] | None:
        """Send a request to a random node, following one redirect to the leader.

        Returns the ledger's entries, or None if the outcome is unknown.
        """
        self.operations += 1
        name = draws.choice(self.names)
        for _ in range(2):
            try:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    response = await ask(self._addresses[name], request)
            except OSError, TimeoutError:
                break
            if response.entries is not None or response.leader not in self._addresses:
                return response.entries
            name = response.leader
        await asyncio.sleep(0.03)
        return None

    # Faults.

    def _leader(self) -> str | None:
        """Return a random node that leads a group, or None if there is no leader."""
        leading = [
            name
            for name in self.cluster.running
            for group in GROUPS
            if (member := self._member(name, group)) is not None and member.is_leader
        ]
        return self.draws.choice(leading) if leading else None

    def _member(self, name: str, group: str) -> Group | None:
        return self.processes[name].groups.get(group)

    def _disturb(self) -> None:
        draws = self.draws
        name = draws.choice(self.names)
        if draws.random() < self._leader_share:
            name = self._leader() or name
        faults: list[Callable[[str], None]] = [
            self._crash,
            self._crash,
            self._disconnect,
            self._disconnect,
            self._break_disk,
            self._stall,
            self._degrade,
            self._reorganise,
            self._reorganise,
        ]
        draws.choice(faults)(name)

    def _crash(self, name: str) -> None:
        if self.draws.random() < 0.5:
            self.cluster.kill(name)
        else:
            self.cluster.cut_power(name)
        self._later(lambda: self._revive(name))

    def _disconnect(self, name: str) -> None:
        if self.draws.random() < 0.6:
            self.cluster.isolate(name)
        else:
            self.cluster.cut([name], [other for other in self.names if other != name])
        self._later(self.cluster.heal)

    def _break_disk(self, name: str) -> None:
        disk = disk_of(self.cluster.node(name))
        kind = self.draws.choice(["sync", "full", "slow"])
        self.cluster.faults[f"disk {kind}"] += 1
        if kind == "sync":
            disk.faults.sync_error = errno.EIO
        elif kind == "full":
            disk.files.foreign_bytes += disk.files.unused_bytes
        else:
            disk.faults.slowness = self.draws.choice([20.0, 200.0])
        self._later(lambda: self._revive(name))

    def _stall(self, name: str) -> None:
        if self.draws.random() < 0.5:
            self.cluster.pause(name, self.draws.uniform(0.1, 1.5))
        else:
            self.cluster.clog(name, self.draws.uniform(0.1, 1.0))

    def _degrade(self, _: str) -> None:
        loss = self.draws.choice([0.02, 0.1])
        self.cluster.degrade(Conditions(0.0005, 0.02, loss=loss, duplicate=0.05, reorder=0.1))
        self._later(lambda: self.cluster.degrade(Conditions()))

    def _reorganise(self, name: str) -> None:
        """Randomly change a group's members or its leader, or falsely report a node as failed."""
        if name not in self.cluster.running:
            return
        group = self._member(name, self.draws.choice(GROUPS))
        if group is None:
            return
        others = [other for other in self.names if other != name]
        kind = self.draws.choice(["change", "change", "transfer", "rumour"])
        self.cluster.faults[kind] += 1
        if kind == "rumour":
            process = self.processes[name]
            self.cluster.node(name).spawn(_false_hint(process, self.draws.choice(others)))
        elif group.is_leader and kind == "transfer":
            handing = group.transfer(self.draws.choice(others), timeout=3.0)
            self.cluster.node(name).spawn(_succeeds(handing))
        elif group.is_leader and not self._is_changing(group.name):
            voters = self.draws.sample(self.names, self.draws.choice([1, 2, 3, 3]))
            self._changing[group.name] = self.processes[name]
            self.cluster.node(name).spawn(self._change(group, voters))

    def _is_changing(self, group: str) -> bool:
        """Return True if a running process is changing the group's members."""
        process = self._changing.get(group)
        return (
            process is not None
            and process is self.processes[process.me]
            and process.me in self.cluster.running
        )

    async def _change(self, group: Group, voters: Sequence[str]) -> None:
        """Change a group's voters as the daemon does.

        New members join first, and removed members delete the group afterwards.
        """
        plan = self._plans[group.name]
        plan.wanted = list(dict.fromkeys([*plan.wanted, *voters]))
        plan.floor = max(plan.floor, group.known_commit)
        for name in self.cluster.running:
            self.cluster.node(name).spawn(_succeeds(self.processes[name].join(group.name)))
        if await _succeeds(group.change_voters(voters, timeout=3.0)):
            plan.wanted = voters
            for name in self.cluster.running:
                self.cluster.node(name).spawn(_succeeds(self.processes[name].leave(group.name)))
        self._changing.pop(group.name, None)

    def _later(self, undo: Callable[[], object]) -> None:
        self.world.after(self.draws.uniform(0.05, 0.9), undo)

    def _revive(self, name: str) -> None:
        disk = disk_of(self.cluster.node(name))
        disk.faults.sync_error = 0
        disk.faults.slowness = 1.0
        disk.files.foreign_bytes = 0
        if not self.cluster.node(name).is_running:
            self.cluster.restart(name)

    def _recover(self) -> None:
        self.cluster.heal()
        self.cluster.degrade(Conditions())
        for name in self.names:
            self._revive(name)
        # Faults that are undone later have no further effect.

    # Final checks.

    def _compare(self) -> None:
        """Check that each group's members converge, and that its history is linearizable."""
        end = self.world.now + RECOVERY_S
        while (
            (wrong := self._describe_divergence())
            and self.world.now < end
            and not self.world.failures
        ):
            self.world.run_for(0.5)
        if wrong:
            self.world.fail("no recovery after the fault phase", wrong)
            return
        for group in GROUPS:
            leader = next(name for name in self.names if self._leads(name, group))
            ledger = self.processes[leader].ledgers[group].entries
            history = self.histories[group]
            for problem in judge(history.appends, history.reads, ledger)[:1]:
                self.world.fail("history", f"{group}: {problem}")

    def _leads(self, name: str, group: str) -> bool:
        member = self._member(name, group) if name in self.cluster.running else None
        return member is not None and member.is_leader

    def _describe_divergence(self) -> str:
        """Describe a group that lacks a single leader or has a lagging member, or return ""."""
        for group in GROUPS:
            leaders = [name for name in self.names if self._leads(name, group)]
            if len(leaders) != 1:
                return f"{group}: led by {leaders}"
            ledger = self.processes[leaders[0]].ledgers[group].entries
            member = self._member(leaders[0], group)
            assert member is not None
            for name in member.voters:
                if self.processes[name].ledgers[group].entries != ledger:
                    return f"{group}: {leaders[0]} and {name} differ"
        return ""


async def _succeeds(doing: Awaitable[object]) -> bool:
    try:
        await doing
    except RaftError:
        return False
    return True


async def _false_hint(process: RaftNode, about: str) -> None:
    process.groups.failure_hint(about, suspected=True)


def run(arena: Arena) -> int:
    """Run the scenario; return the number of operations."""
    return RaftRun(arena).run()
