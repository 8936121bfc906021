"""An endurance test that appends to tags during crashes, partitions and layout changes.

It runs real daemons, each in its own network namespace, so it needs root. The harness is the one
that `peerdisco simulate real` uses.

Many clients append to many tags and read them, each with one operation at a time. Meanwhile,
daemons are killed and restarted, minorities are cut off in one or both directions, a node joins,
and nodes are drained and added back, which changes the layout's epoch.

Once enough appends are acknowledged, all faults are healed and each tag's history is checked. No
acknowledged append may be missing, and none may be stored twice. The history must also be
linearizable: what the clients saw must agree with a single order that respects real time.
"""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from peerdisco.client.cluster import Cluster
from peerdisco.errors import PeerdiscoError
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_sim.real.abilities import Abilities, find_abilities
from peerdisco_sim.real.cluster import RealCluster, open_cluster
from peerdisco_sim.real.daemons import Daemon
from peerdisco_sim.real.namespaces import run_inside
from peerdisco_sim.rules.linearizability import NEVER
from peerdisco_sim.rules.list_append import Append, Read, judge

NODES = 5
CLIENTS = 32
TAGS_AT_A_TIME = 24
APPENDS_PER_TAG = 200
READ_SHARE = 0.05
GAP_S = (1.0, 3.0)
FAULT_S = (2.0, 5.0)
SETTLE_S_MAX = 120.0
DRAIN_EVERY_S = 20.0

type Say = Callable[[str], None]


@dataclass(slots=True)
class _Tag:
    """The history of the appends and reads that clients performed on one tag."""

    name: str
    appends: list[Append] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)


@dataclass(slots=True)
class EnduranceResult:
    """The results of an endurance run.

    Attributes:
        unknown: The number of appends that got no response.
        reads: The number of reads that got a response.
        lost: The number of acknowledged appends that are missing from their tag.
        doubled: The number of extra copies of appended entries.
        wrong: Tags whose history is not linearizable, with the reason.
        faults: The number of injected faults of each kind.
        tags: The number of histories that were checked.
        epochs: The number of layout changes.
    """

    acked: int = 0
    unknown: int = 0
    reads: int = 0
    lost: int = 0
    doubled: int = 0
    wrong: list[str] = field(default_factory=list)
    faults: Counter[str] = field(default_factory=Counter)
    tags: int = 0
    epochs: int = 0
    seconds: float = 0.0


def run_endurance(appends: int, seed: int, say: Say) -> EnduranceResult | None:
    """Append under faults until `appends` appends are acknowledged, and check the histories.

    Return None if this machine cannot partition the network.
    """
    abilities = find_abilities()
    if abilities.no_network:
        say(f"skipping endurance, which cannot partition the network here: {abilities.no_network}")
        return None
    # Use ordinary directories, since the disks that simulate power loss are too small.
    with open_cluster(Abilities("", "not asked for")) as cluster:
        return run_inside(cluster.client_host, lambda: _EnduranceRun(cluster, appends, seed).run())


class _EnduranceRun:
    """One run of the endurance test, which drives clients and injects faults into a cluster."""

    def __init__(self, cluster: RealCluster, appends: int, seed: int) -> None:
        self._cluster = cluster
        self._wanted_appends = appends
        self._seed = seed
        self._rng = random.Random(seed)
        self._result = EnduranceResult()
        self._tags: list[_Tag] = []
        self._active_tags: list[_Tag] = []
        self._lock = threading.Lock()

    def run(self) -> EnduranceResult:
        """Start the nodes, run the clients under faults, heal the cluster and check all tags."""
        self._cluster.start(NODES)
        self._cluster.wait_settled()
        rest = self._cluster.rest()
        _wait_until(lambda: len(rest.layout().nodes) == NODES and not rest.layout().moving)
        before = rest.layout().epoch
        threads = [
            threading.Thread(target=self._run_client, args=(number,)) for number in range(CLIENTS)
        ]
        began = time.monotonic()
        for thread in threads:
            thread.start()
        self._inject_faults(rest)
        for thread in threads:
            thread.join()
        self._result.seconds = time.monotonic() - began
        self._heal()
        self._result.epochs = rest.layout().epoch - before
        for tag in self._tags:
            self._check_history(rest, tag)
        return self._result

    # -- what clients do ----------------------------------------------------------------------

    def _run_client(self, client: int) -> None:
        rest = self._cluster.rest(first=client)
        rng = random.Random(f"{self._seed}/{client}")
        number = 0
        while self._result.acked < self._wanted_appends:
            number += 1
            tag = self._pick_tag(rng)
            if rng.random() < READ_SHARE:
                self._read(rest, tag)
            else:
                self._append_once(rest, tag, f"raw://{client}-{number}")

    def _pick_tag(self, rng: random.Random) -> _Tag:
        """Pick a random tag from the tags that are currently being appended to.

        Any tag that has received APPENDS_PER_TAG appends is first replaced by a new tag.
        """
        with self._lock:
            self._active_tags = [
                tag for tag in self._active_tags if len(tag.appends) < APPENDS_PER_TAG
            ]
            while len(self._active_tags) < TAGS_AT_A_TIME:
                tag = _Tag(f"endure:{len(self._tags):05}")
                self._tags.append(tag)
                self._active_tags.append(tag)
            return rng.choice(self._active_tags)

    def _append_once(self, rest: Cluster, tag: _Tag, value: str) -> None:
        call = time.monotonic()
        end = NEVER
        try:
            rest.append(tag.name, [[value]], brief=True)
            end = time.monotonic()
        except PeerdiscoError:
            pass  # the outcome is unknown
        with self._lock:
            tag.appends.append(Append(call, end, (value,)))
            self._result.acked += end != NEVER
            self._result.unknown += end == NEVER

    def _read(self, rest: Cluster, tag: _Tag) -> None:
        call = time.monotonic()
        try:
            values = _read_entries(rest, tag.name)
        except PeerdiscoError:
            return
        with self._lock:
            tag.reads.append(Read(call, time.monotonic(), values))
            self._result.reads += 1

    # -- faults -------------------------------------------------------------------------------

    def _inject_faults(self, rest: Cluster) -> None:
        """Inject one random fault after another until enough appends are acknowledged."""
        kinds = {
            "kill": self._kill,
            "partition": self._partition,
            "one way": self._partition_one_way,
        }
        self._cluster.add()
        self._result.faults["join"] += 1
        drained = ""
        next_change = time.monotonic() + DRAIN_EVERY_S
        while self._result.acked < self._wanted_appends:
            if time.monotonic() >= next_change:
                next_change = time.monotonic() + DRAIN_EVERY_S
                drained = self._change_layout(rest, drained)
            kind = self._rng.choice(list(kinds))
            self._result.faults[kind] += 1
            kinds[kind](self._rng.uniform(*FAULT_S))
            time.sleep(self._rng.uniform(*GAP_S))

    def _change_layout(self, rest: Cluster, drained: str) -> str:
        """Drain a random node, or add the node back if one is already drained.

        Returns the name of the node that is now drained, or "" if there is none.
        """
        action = LayoutAction.ADD if drained else LayoutAction.DRAIN
        node = drained or self._rng.choice(list(self._cluster.daemons)[:NODES])
        try:
            rest.change_layout(LayoutRequest(action=action, node=node))
        except PeerdiscoError:  # too many handovers are under way, or no node responds
            self._result.faults[f"refused {action}"] += 1
            return drained
        self._result.faults[str(action)] += 1
        return "" if drained else node

    def _kill(self, seconds: float) -> None:
        victim = self._rng.choice(list(self._cluster.daemons.values()))
        victim.kill()
        time.sleep(seconds)
        victim.start()

    def _partition(self, seconds: float) -> None:
        minority, majority = self._split()
        self._cut(majority, minority)
        self._cut(minority, majority)
        self._heal_after(seconds)

    def _partition_one_way(self, seconds: float) -> None:
        minority, majority = self._split()
        receivers, others = self._rng.sample([minority, majority], 2)
        self._cut(receivers, others)
        self._heal_after(seconds)

    def _split(self) -> tuple[list[Daemon], list[Daemon]]:
        """Split the daemons at random into a minority and a majority."""
        daemons = list(self._cluster.daemons.values())
        self._rng.shuffle(daemons)
        size = self._rng.randint(1, (len(daemons) - 1) // 2)
        return daemons[:size], daemons[size:]

    def _cut(self, receivers: list[Daemon], others: list[Daemon]) -> None:
        """Make the `receivers` drop all packets from the `others`."""
        sources = [daemon.host.address for daemon in others if daemon.host is not None]
        for daemon in receivers:
            assert daemon.host is not None
            daemon.host.block(sources)

    def _heal_after(self, seconds: float) -> None:
        time.sleep(seconds)
        for daemon in self._cluster.daemons.values():
            assert daemon.host is not None
            daemon.host.heal()

    def _heal(self) -> None:
        """Restart all stopped daemons, and wait until the cluster has settled."""
        for daemon in self._cluster.daemons.values():
            if not daemon.is_running:
                daemon.start()
        rest = self._cluster.rest()
        _wait_until(
            lambda: all(node.alive for node in rest.layout().nodes) and not rest.layout().moving
        )

    # -- checks -------------------------------------------------------------------------------

    def _check_history(self, rest: Cluster, tag: _Tag) -> None:
        if not tag.appends:
            return
        self._result.tags += 1
        final = _read_entries(rest, tag.name)
        stored_counts = Counter(final)
        acked = [append.values[0] for append in tag.appends if append.end != NEVER]
        self._result.lost += sum(value not in stored_counts for value in acked)
        self._result.doubled += sum(count - 1 for count in stored_counts.values())
        self._result.wrong += [
            f"{tag.name}: {reason}" for reason in judge(tag.appends, tag.reads, final)
        ]


def _read_entries(rest: Cluster, name: str) -> tuple[str, ...]:
    """Return the entries of a tag, oldest first."""
    return tuple(entry[0] for entry in reversed(rest.tag(name).urls))


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + SETTLE_S_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"the cluster did not settle in {SETTLE_S_MAX:.0f} s")
        time.sleep(0.2)
