"""Every kind of fault does something, ends, and leaves a cluster that comes to rest."""

import asyncio

import msgspec
import pytest

from peerdisco_dht.blobs.identity import chunk_list_of, partition_of_blob
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.campaign.result import result_of
from peerdisco_sim.run.faults import FAULTS
from peerdisco_sim.run.schedule import Fault, Schedule, Value, WorkloadSpec
from peerdisco_sim.run.targets import SELECTORS

pytestmark = pytest.mark.slow

NEEDS_WORK = (
    *(kind for kind in FAULTS if kind.startswith("worker_")),
    "bit_rot",
    "file_loss",
    "reclaim",
)
ELSEWHERE = ("kill", "power_cut", "partition", "pause", "disk_loss", "clock_jump")
"""Other tests see these happen."""
PARAMS: dict[str, dict[str, Value]] = {
    "crash_at_step": {"steps": 2},
    "disk_error": {"what": "sync", "for_s": 1.0},
}


def run(*faults, work=(), nodes=3, seed=3):
    """A short run with these faults, judged for hygiene.

    The jobs' checker tells the workloads when a lost node has changed their temporary results.
    """
    last = max(fault.at for fault in faults)
    outcome = execute(
        Schedule(
            seed=seed,
            nodes=nodes,
            duration_s=last + 4.0,
            workloads=work,
            faults=faults,
            checkers=("hygiene", "jobs"),
        )
    )
    assert not outcome.failures, "\n".join(each.line() for each in outcome.failures)
    return outcome


def pauses_all(*faults, **options):
    """Whether every pause finds its target in one of some runs; not each has all kinds of work."""
    wanted = sum(fault.kind == "pause" for fault in faults)
    return any(wanted == run(*faults, **options, seed=n).fired.get("pause") for n in range(3, 9))


@pytest.mark.ci("crash_at_step", "one_way", "swizzle", "bad_link")
@pytest.mark.parametrize("kind", [kind for kind in FAULTS if kind not in NEEDS_WORK + ELSEWHERE])
def test_each_fault_kind_fires_and_the_cluster_recovers(kind):
    target = "n2" if FAULTS[kind].needs_target else ""
    outcome = run(Fault(1.0, kind, target, PARAMS.get(kind, {})))
    assert {kind: 1} == outcome.fired
    assert outcome.recovery_s < 60.0


def test_faults_of_workers_happen_where_attempts_run():
    work = (WorkloadSpec("wordcount", {"jobs_max": 2}),)
    faults = [
        Fault(0.2, "worker_slow", "all"),
        Fault(0.3, "worker_kill", "worker"),
        Fault(0.4, "worker_crash", "all", {"chance": 0.3, "for_s": 1.0}),
        Fault(0.5, "worker_hang", "all", {"chance": 0.1, "for_s": 1.0}),
        Fault(0.6, "worker_leak", "all", {"responses": 2, "for_s": 1.0}),
        Fault(0.7, "worker_lie", "all", {"chance": 1.0, "for_s": 3.0}),
    ]
    outcome = run(*faults, work=work)
    assert len(faults) == sum(outcome.fired.values()), (outcome.fired, outcome.missed)


def test_corruption_spares_the_last_good_copy():
    work = (WorkloadSpec("ingest", {"jobs_max": 1}),)
    faults = [Fault(3.0 + number, "bit_rot", "all", {"files": 3}) for number in range(3)]
    outcome = run(*faults, work=work)
    assert outcome.fired.get("bit_rot", 0) + outcome.missed.get("bit_rot", 0) == 3


def test_files_vanish_while_their_node_is_stopped():
    work = (WorkloadSpec("blobs", {"sets_replicas": False}),)
    assert {"file_loss": 1} == run(Fault(5.0, "file_loss", "n2"), work=work).fired


class Lonely:
    """A workload that stores blobs of which there is one copy, on n1."""

    name = "lonely"
    operations = 0
    done = False

    def __init__(self, params):
        self._size = int(params["size"])

    async def run(self, arena):
        node = arena.node("n1")
        assert node is not None
        for number in range(12):
            data = bytes([number]) * self._size
            home = node.storage._layouts.replica_set(partition_of_blob(chunk_list_of(data).id))
            if home[0] == node.identity.node_id:
                put = node.storage.blobs.put_bytes(data, replicas=1)
                arena.cluster.node("n1").spawn(put).add_done_callback(self._stored)
        await asyncio.sleep(0.4)
        self.done = True

    def _stored(self, put):
        assert 1 == put.result().copies
        self.operations += 1

    def verify(self):
        assert self.operations


@pytest.mark.ci("disk_loss-700")
@pytest.mark.parametrize(("kind", "size"), [("disk_loss", 700), ("bit_rot", 70_000)])
def test_the_last_copy_is_taken_only_if_the_schedule_says_so(kind, size):
    schedule = Schedule(
        nodes=3,
        duration_s=5.0,
        workloads=(WorkloadSpec("lonely", {"size": size}),),
        checkers=("blobs",),
    )
    for last_copy in (False, True):
        fault = Fault(0.5, kind, "n1", {"last_copy": last_copy})
        stormy = msgspec.structs.replace(schedule, faults=(fault,))
        outcome = execute(stormy, more_workloads={"lonely": Lonely})
        assert not outcome.failures, "\n".join(each.line() for each in outcome.failures)
        assert {kind: 1} == (outcome.fired if last_copy else outcome.missed)


def test_a_dead_node_is_not_killed_twice():
    outcome = run(Fault(1.0, "kill", "n2", {"back_s": 3.0}), Fault(2.0, "kill", "n2"))
    assert {"kill": 1} == outcome.fired
    assert {"kill": 1} == outcome.missed


def test_faults_that_do_not_fire_in_time_are_counted_as_missed():
    faults = (Fault(1.0, "kill", "n77"), Fault(9.0, "kill", "n2"))
    outcome = execute(Schedule(nodes=3, duration_s=2.0, faults=faults))
    assert {"kill": 2} == outcome.missed
    assert "0 faults (2 missed)" in result_of(outcome, "seed 1", "", 0.0).text()


def test_at_most_one_disk_loss_is_injected():
    outcome = run(Fault(1.0, "disk_loss", "n2"), Fault(6.0, "disk_loss", "n3"))
    assert {"disk_loss": 1} == outcome.fired
    assert {"disk_loss": 1} == outcome.missed


def test_fired_faults_are_recorded_with_node_names():
    outcome = run(Fault(1.0, "kill", "leader:layout"), Fault(2.0, "partition", "minority"))
    events = [event for event in outcome.events if event.kind == "fault"]
    names = [str(event.data["nodes"]) for event in events]
    assert all(name[:1] == "n" and name[1:].isdigit() for name in names), names
    assert "leader:layout" == events[0].data["target"]


@pytest.mark.ci
def test_each_selector_finds_a_node_at_work():
    targets = [{"leader": "leader:new", "joined": "joined:new"}.get(one, one) for one in SELECTORS]
    pauses = [
        Fault(1.0 + number / 10, "pause", target, {"for_s": 0.02, "wait_s": 5.0})
        for number, target in enumerate(targets)
    ]
    faults = [Fault(0.5, "join"), *pauses, Fault(2.5, "kill", "leader:layout")]
    work = (WorkloadSpec("ingest", {"jobs_max": 3}), WorkloadSpec("tags"))
    work += (WorkloadSpec("scatter", {"jobs_max": 3, "pause_s": 0.1}),)
    assert pauses_all(*faults, work=work, nodes=5)  # enough for a `source`, which must be idle


def test_selectors_find_the_nodes_behind_a_decision():
    targets = ("source:decided", "coordinator:decided")
    pauses = [Fault(1.0, "pause", target, {"for_s": 0.02, "wait_s": 3.0}) for target in targets]
    assert pauses_all(*pauses, work=(WorkloadSpec("scans", {"jobs_max": 2, "pause_s": 0.1}),))


def test_jobs_finish_while_a_node_outside_the_healed_core_stays_down():
    outcome = run(
        Fault(1.0, "kill", "n4", {"back_s": -1.0}),
        work=(WorkloadSpec("wordcount", {"jobs_max": 2}),),
        nodes=4,
    )
    details = [event.detail for event in outcome.events if event.data.get("kind") == "permanent"]
    assert ["stays down"] == details
