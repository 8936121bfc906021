"""Checkers in the arena: silent over a healthy cluster, loud over one with a fault of ours.

Each test damages one method of the product for the time of a short run and names the rule that
must complain. The bugs that take many faults to show are in `peerdisco_sim.planted`.
"""

import asyncio
import contextlib
import dataclasses
import errno
import functools
import logging
from typing import Any

import msgspec
import pytest

from peerdisco.config import NodeConfig
from peerdisco.node import node as node_module
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco.node.assembly import Node
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.snapshots import JobSnapshot
from peerdisco.node.coordination.state.status_messages import JobStatus
from peerdisco.node.coordination.state.tasks import make_input_task
from peerdisco.node.runner.runner import Runner
from peerdisco.worker.tasks import Task
from peerdisco_common.codec import decode, encode
from peerdisco_common.rest.errors import StorageFull
from peerdisco_common.rest.jobs import JobState, JobView
from peerdisco_dht import Durability, StorageError
from peerdisco_dht.blobs import blob_store
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.blobs.putting import BlobInfo, Putter
from peerdisco_dht.blobs.reading import BlobReader
from peerdisco_dht.capacity.space import SpaceState
from peerdisco_dht.kademlia.service import Kademlia
from peerdisco_dht.repair import core as repair_core
from peerdisco_dht.repair.missing import MissingCopies
from peerdisco_election.core import Core
from peerdisco_gossip.merger import ClaimMerger
from peerdisco_gossip.messages import Alive
from peerdisco_sim.campaign import execute as executing
from peerdisco_sim.campaign.campaign import corpus_runs
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.checkers import membership, progress
from peerdisco_sim.checkers.blobs import BlobChecker
from peerdisco_sim.checkers.crash_points import sweep
from peerdisco_sim.checkers.raft import _decode_snapshot as state_of
from peerdisco_sim.rules.blobs import BlobRules
from peerdisco_sim.run import daemon
from peerdisco_sim.run.arena import Arena, Phase
from peerdisco_sim.run.schedule import Fault, Place, Schedule, Value, WorkloadSpec
from peerdisco_sim.run.stored import has_intact, lacks_claim
from peerdisco_sim.workloads import WORKLOADS
from peerdisco_sim.world.disk import DiskFaults
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.processes import SimProcess
from peerdisco_sim.world.world import World


def violations(*kinds, faults=(), duration_s=3.0):
    """The rules that complain about a short run of a small cluster."""
    work = tuple(WorkloadSpec(kind) for kind in kinds)
    schedule = Schedule(
        seed=7, nodes=3, duration_s=duration_s, workloads=work, faults=tuple(faults), heal=False
    )
    return list(dict.fromkeys(failure.name for failure in execute(schedule).failures))


def unrest(
    fault,
    patch,
    *,
    work=(),
    knobs=None,
):
    """What a cluster is still waiting for long after one fault, which stays."""
    patch.setattr(executing, "LIVENESS_S_MAX", 40.0)
    schedule = Schedule(
        seed=7,
        nodes=3,
        duration_s=2.0,
        knobs=dict(knobs or {}),
        workloads=tuple(map(WorkloadSpec, work)),
        faults=(fault,) if fault else (),
    )
    failures = execute(schedule).failures
    assert [failure.name for failure in failures] == ["recovery takes too long"]
    return failures[0].detail


def damage(patch, owner, method, wrong):
    """Let `wrong(original, self, ...)` take the place of a method."""
    original = getattr(owner, method)

    @functools.wraps(original)
    def damaged(self, *args, **kwargs):
        return wrong(original, self, *args, **kwargs)

    patch.setattr(owner, method, damaged)


KEPT = {work.kind for run in corpus_runs() for work in run.schedule.workloads}
"""The workloads that `simulate corpus` runs, with faults."""
ELSEWHERE = {"appends", "holds", "notifications", "schedules", "upgrade"}
"""Those that `test_scenarios` and `test_churn` run under all checkers."""


@pytest.mark.quick("executor", "libraries", "limited", "pipeline", "reuse", "scans", "scatter")
@pytest.mark.ci("map", "paused", "tombstones", "total_order")
@pytest.mark.parametrize("kind", sorted(WORKLOADS.keys() - KEPT - ELSEWHERE | {"tags"}))
def test_no_checker_complains_about_a_healthy_cluster(kind):
    duration_s = {"churn": 12.0, "tags": 4.0}.get(kind, 2.0)
    schedule = Schedule(seed=3, nodes=3, duration_s=duration_s, workloads=(WorkloadSpec(kind),))
    outcome = execute(schedule)
    assert [failure.line() for failure in outcome.failures] == []
    assert outcome.undecided == 0
    assert outcome.histories == 4 or kind != "tags"
    assert outcome.operations > 0


@pytest.mark.parametrize(
    ("blind", "rule"),
    [
        ({"slots": 99}, "J10 more than the node has"),
        ({"memory_bytes": 1 << 50}, "J10 more than the node has"),
        ({"labels": ("ssd",)}, "J11 label missing"),
    ],
)
def test_a_node_that_overcommits_its_machine_is_a_violation(monkeypatch, blind, rule):
    monkeypatch.setattr(daemon, "NodeConfig", lambda **given: NodeConfig(**given | blind))
    # The largest task of the workload takes 1.5 GB, and must fit.
    places = (Place(memory_bytes=2 << 30), Place(memory_bytes=2 << 30, labels=("ssd",))) * 2
    work = (WorkloadSpec("resources"),)
    # Only most seeds overload a node, and any change to the product's messages changes which do.
    for seed in range(1, 9):
        schedule = Schedule(
            seed=seed, nodes=4, places=places, duration_s=1.5, workloads=work, heal=False
        )
        broken_rules = {failure.name for failure in execute(schedule).failures}
        if broken_rules:
            break
    assert {rule} == broken_rules


def test_no_checker_complains_about_tags_that_become_long(monkeypatch):
    """The response to a change of a long tag omits the tag's entries."""
    monkeypatch.setattr("peerdisco_sim.workloads.tags.BIG_CHANCE", 1.0)
    assert violations("tags") == []


@pytest.mark.quick
def test_a_parameter_that_no_workload_has_is_refused():
    with pytest.raises(ValueError, match="speed"):
        WORKLOADS["tags"]({"speed": 3})


@pytest.mark.ci
def test_a_logged_error_is_a_violation(monkeypatch):
    async def wrong(original, self, *args, **kwargs):
        logging.getLogger("peerdisco").error("event=something_broke")
        return await original(self, *args, **kwargs)

    damage(monkeypatch, TagsApi, "append", wrong)
    assert violations("tags") == ["N1 logged an error"]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("at", "detail", "rules"),
    [
        (2.0, "[Errno 5] Input/output error", []),
        (2.0, "[Errno 104] Connection reset by peer", ["N1 logged an error"]),
        (20.0, "[Errno 5] Input/output error", ["N1 logged an error"]),
    ],
)
def test_disk_fault_excuses_only_recent_disk_errors_in_the_log(at, detail, rules):
    class Speaker:
        def begin(self, arena):
            def speak(event):
                if event.detail == Phase.FAULTS.value:
                    arena.world.after(at, log)

            def log():
                arena.recorder.note("log", detail, "n1", level="ERROR")

            arena.recorder.subscribe(speak)

    bad = Fault(0.5, "disk_error", "n1", {"for_s": 1.0, "what": "read"})
    schedule = Schedule(seed=7, nodes=3, duration_s=at + 1.0, faults=(bad,), heal=False)
    failures = execute(schedule, watchers=[Speaker()]).failures
    assert [failure.name for failure in failures] == rules


@pytest.mark.ci
def test_a_node_that_ends_long_after_an_error_of_its_disk_is_a_violation(
    monkeypatch,
):
    run_node = daemon._run_node

    async def wrong(sim, *args):
        disk = disk_of(sim)
        disk.faults = DiskFaults(read_error=errno.EIO)
        disk.error("read")
        disk.faults = DiskFaults()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(15.0):
                await run_node(sim, *args)
        raise StorageError("a bug")

    monkeypatch.setattr(daemon, "_run_node", wrong)
    assert violations(duration_s=20.0) == ["main failed"]


@pytest.mark.ci
def test_a_task_that_outlives_its_daemon_is_a_violation(monkeypatch):
    async def wrong(original, self):
        await original(self)
        monkeypatch.stray = asyncio.create_task(asyncio.sleep(99))

    damage(monkeypatch, node_module, "_announce_stop", wrong)
    rules = violations("tags", faults=[Fault(0.5, "stop", "n2")], duration_s=5.0)
    assert "N2 tasks left" in rules


def test_wrong_bytes_of_a_blob_are_a_violation(monkeypatch):
    async def wrong(original, self, *args):
        async for piece in original(self, *args):
            yield piece[:-1] + bytes((piece[-1] ^ 1,)) if piece else piece

    damage(monkeypatch, BlobReader, "pieces", wrong)
    assert "B2 wrong bytes" in violations("blobs", duration_s=6.0)


def test_an_acknowledgement_before_anybody_has_a_copy_is_a_violation(
    monkeypatch,
):
    async def wrong(original, self, *args):
        del original, self
        return BlobInfo(args[0], args[1], 3)

    damage(monkeypatch, Putter, "_spread", wrong)
    assert "B1 acknowledged too early" in violations("blobs", duration_s=6.0)


@pytest.mark.ci
def test_a_failed_read_on_a_full_disk_is_a_violation(
    monkeypatch,
):
    def wrong(original, self, *args, **kwargs):
        if self._storage.health._disk_space.space.state is not SpaceState.OK:
            raise StorageFull("no room")
        return original(self, *args, **kwargs)

    low = [Fault(4.0, "disk_low", "n1")]
    assert violations("blobs", faults=low, duration_s=7.0) == []
    damage(monkeypatch, BlobsApi, "open", wrong)
    assert violations("blobs", faults=low, duration_s=7.0) == ["B9 unreadable on a full disk"]


@pytest.mark.ci
def test_a_false_death_without_faults_is_a_violation(monkeypatch):
    def wrong(original, self, now):
        original(self, now)
        others = [each for each in self.members.present() if each is not self.me]
        if len(others) == 2 and now % 60 > 0:
            self.suspect(others[0], now, due_by=now)
            original(self, now + 1)

    damage(monkeypatch, ClaimMerger, "declare_overdue_dead", wrong)
    assert "M3 false death" in violations("tags", duration_s=6.0)


@pytest.mark.parametrize(
    ("fault", "at", "rules"),
    [
        (Fault(1.0, "pause", "n2", {"for_s": 0.4}), 1.3, ["M3 false death"]),
        (Fault(1.0, "pause", "n2", {"for_s": 2.0}), 2.5, []),
        (Fault(1.0, "kill", "n2", {"back_s": 0.5}), 4.0, []),
        (Fault(1.0, "kill", "n2", {"back_s": 0.5}), 14.0, ["M3 false death"]),
    ],
)
def test_a_false_death_is_a_violation_except_right_after_a_fault(monkeypatch, fault, at, rules):
    accused: list[str] = []

    class Accuser:
        """Has one node declare another dead at that moment of the injector."""

        def begin(self, arena):
            """See Watcher."""
            arena.recorder.subscribe(lambda event: self._happened(arena, event))

        def _happened(self, arena, event):
            if event.detail == "faults":
                arena.world.after(at, lambda: accused.append(arena.id_of("n2")))

    def wrong(original, self, now):
        if accused and self.me.id != accused[0]:
            self.suspect(self.members.get(accused.pop()), now, due_by=now)
            now += 1
        original(self, now)

    damage(monkeypatch, ClaimMerger, "declare_overdue_dead", wrong)
    schedule = Schedule(seed=7, nodes=3, duration_s=at + 1.5, faults=(fault,), heal=False)
    failures = execute(schedule, watchers=[Accuser()]).failures
    assert [failure.name for failure in failures] == rules
    assert not accused


def test_views_that_differ_from_the_truth_for_good_are_a_violation(
    monkeypatch,
):
    damage(monkeypatch, ClaimMerger, "suspect", lambda *_, **__: None)
    monkeypatch.setattr(membership, "detection_bound_s", lambda *_: 1000.0)
    lost = Fault(1.0, "power_cut", "n3", {"back_s": -1.0})
    assert "M1: on n1 n3 is down, but ALIVE here" in unrest(lost, monkeypatch)


def test_a_crash_that_is_not_noticed_in_time_is_a_violation(
    monkeypatch,
):
    damage(monkeypatch, ClaimMerger, "suspect", lambda *_, **__: None)
    lost = Fault(1.0, "power_cut", "n3", {"back_s": -1.0})
    assert violations(faults=[lost], duration_s=30.0) == ["M2 crash unnoticed"]


def test_dead_machine_that_seems_alive_during_recovery_is_a_violation(
    monkeypatch,
):
    damage(monkeypatch, ClaimMerger, "suspect", lambda *_, **__: None)
    lost = Fault(1.0, "power_cut", "n3", {"back_s": 15.0})
    outcome = execute(Schedule(seed=7, nodes=3, duration_s=2.0, faults=(lost,)))
    assert {failure.name for failure in outcome.failures} == {"M2 crash unnoticed"}


@pytest.mark.quick
def test_a_corrupt_copy_that_is_not_replaced_is_a_violation(monkeypatch):
    damage(monkeypatch, MissingCopies, "_on_lost", lambda *_: None)
    monkeypatch.setattr(repair_core, "ABSENCE_S", 1000.0)  # The broken machine would cause a scan.
    knobs = {"storage.repair_interval_s": 1000.0, "storage.scrub_period_s": 5.0}
    rot = Fault(1.9, "bit_rot", "n2", {"files": 3})
    assert "is not on its replicas ['n2']" in unrest(rot, monkeypatch, work=["blobs"], knobs=knobs)


def test_slow_client_progress_after_healing_is_a_violation(
    monkeypatch,
):
    async def wrong(original, self, *args, **kwargs):
        await asyncio.sleep(4.0)
        return await original(self, *args, **kwargs)

    damage(monkeypatch, TagsApi, "append", wrong)
    monkeypatch.setattr(progress, "ROUNDS_TIMEOUT_S", 20.0)
    schedule = Schedule(seed=7, nodes=3, duration_s=1.0)
    assert [failure.name for failure in execute(schedule).failures] == [
        "N6 clients make no progress"
    ]


def test_a_group_without_a_leader_is_a_violation(monkeypatch):
    def wrong(original, self, *args, **kwargs):
        if not self.term:
            original(self, *args, **kwargs)

    damage(monkeypatch, Core, "start_election", wrong)
    lost = Fault(1.0, "power_cut", "leader:layout", {"back_s": -1.0})
    assert "R10: layout is led by" in unrest(lost, monkeypatch)


def test_generation_taken_from_the_wall_clock_is_a_violation(
    monkeypatch,
):
    """N4: clocks that are set back must not matter."""

    def wrong(original, self, machine, config, me, *a):
        lives = int(machine.wall_time())
        original(self, machine, config, msgspec.structs.replace(me, generation=lives), *a)

    damage(monkeypatch, Node, "__init__", wrong)
    faults = [Fault(0.5, "clock_jump", "n2", {"by_s": -3600.0}), Fault(1.0, "kill", "n2")]
    assert violations(faults=faults, duration_s=8.0) == ["M4 numbers reused"]


@pytest.mark.ci
def test_an_unknown_node_in_a_view_is_a_violation(monkeypatch):
    def wrong(original, self, now):
        original(self, now)
        self.apply(Alive("z" * 32, 1, 0, "10.9.9.9", 1), now)

    damage(monkeypatch, ClaimMerger, "declare_overdue_dead", wrong)
    assert "M7 unknown node" in violations("tags")


def test_lookups_that_miss_the_nearest_are_a_violation(monkeypatch):
    async def wrong(original, self, *args):
        return (await original(self, *args))[1:]

    damage(monkeypatch, Kademlia, "lookup", wrong)
    assert violations("tags") == ["B7 lookup failed"]


def test_a_lost_record_is_a_violation(monkeypatch):
    def wrong(original, self, pairs, collector):
        original(self, pairs[:-1] if len(pairs) > 3 else pairs, collector)

    damage(monkeypatch, Task, "collect", wrong)
    assert "J1 wrong result" in violations("sort")


def test_stale_job_status_is_a_violation(monkeypatch):
    told: dict[str, list[JobStatus]] = {}

    async def wrong(original, self, name, **kwargs):
        answers = told.setdefault(name, [])
        answers.append(await original(self, name, **kwargs))
        return answers[0] if len(answers) == 3 else answers[-1]

    damage(monkeypatch, Jobs, "wait", wrong)
    assert "J4 time went back" in violations("wordcount", "small_jobs")


def test_leftovers_of_a_finished_job_are_a_violation(monkeypatch):
    async def wrong(original, self, job, **_):
        del original, self, job

    monkeypatch.setattr(executing, "LIVENESS_S_MAX", 25.0)
    damage(monkeypatch, Runner, "forget", wrong)
    assert violations("wordcount") == ["recovery takes too long"]


def test_a_worker_process_that_is_not_ended_is_a_violation(monkeypatch):
    damage(monkeypatch, SimProcess, "kill", lambda *_: None)
    knobs: dict[str, Value] = {"execution.worker_tasks_max": 1}
    waiting = unrest(None, monkeypatch, work=("wordcount",), knobs=knobs)
    assert "J6:" in waiting
    assert "worker processes unknown to their node" in waiting


@pytest.mark.ci
def test_a_task_that_may_take_more_memory_than_there_is_is_a_violation(
    monkeypatch,
):
    def wrong(original, self, *args, **options):
        *others, config = args
        original(self, *others, dataclasses.replace(config, memory_bytes_max=1 << 40), **options)

    damage(monkeypatch, Runner, "__init__", wrong)
    assert "J7 too much memory" in violations("wordcount")


@pytest.mark.quick
def test_finished_job_that_another_client_sees_active_is_a_violation(
    monkeypatch,
):
    async def wrong(original, self, name, *args):
        view: JobView = await original(self, name, *args)
        return msgspec.structs.replace(view, state=JobState.ACTIVE) if args[0] == 0 else view

    damage(monkeypatch, JobsApi, "wait", wrong)
    assert violations("small_jobs") == ["R7 not linearizable"]


@pytest.mark.ci
def test_a_disk_that_fails_under_a_worker_is_not_the_users_fault():
    """On a real machine nothing stands between our call and the system's error."""
    faults = [Fault(at, "disk_error", "all", {"for_s": 0.4, "what": "read"}) for at in (0.3, 1.2)]
    schedule = Schedule(seed=4, nodes=3, duration_s=6.0, faults=tuple(faults))
    work = (WorkloadSpec("mistake", {"pause_s": 0.1}),)
    outcome = execute(msgspec.structs.replace(schedule, workloads=work))
    assert [failure.line() for failure in outcome.failures] == []


@pytest.mark.parametrize(
    "schedule", list(sweep(5, first=43, last=82, every=39)), ids=lambda each: each.why
)
def test_node_restarts_after_a_crash_at_any_disk_step(schedule):
    assert [failure.line() for failure in execute(schedule).failures] == []


@pytest.mark.quick
def test_a_snapshot_by_an_older_version_has_the_same_state():
    """An older version writes fewer fields for each task."""
    newer = encode((make_input_task(0),))
    older = encode([task[:-1] for task in decode(newer, list[list[Any]])])
    assert newer != older
    same, also, other = (
        encode(
            JobSnapshot(
                *(None, "", 0.0, None, (), [], {}, {}, 0, JobPhase.ACTIVE, (), None, None, 0.0),
                *([], 0, "", 1),
                blocks=[[block]],
            )
        )
        for block in (newer, older, encode((make_input_task(1),)))
    )
    assert state_of("job/a", same) == state_of("job/a", also)
    assert state_of("job/a", same) != state_of("job/a", other)


def drop_after_two_puts(*, n3_misses_second_put):
    """Two owners put equal bytes, and the first deletes them. Returns the violated rules."""
    with World(7) as world:
        arena = Arena(world, Schedule(nodes=3))
        checker = BlobChecker(arena)
        checker.begin()

        def until(holds):
            while not holds() and not world.failures:
                assert world.now < 120.0
                world.run_for(0.01)

        def call(name, method, *args, **kwargs):
            coroutine = getattr(arena.node(name).storage.blobs, method)(*args, **kwargs)
            task = arena.cluster.node(name).spawn(coroutine)
            until(task.done)
            return None if world.failures else task.result()

        arena.core = ("n1", "n2", "n3")
        for name in arena.core:
            arena.add_node(name)
        until(lambda: [len(arena.node(n).storage.layout.nodes) for n in arena.up] == [3, 3, 3])
        blob = call("n1", "put_bytes", b"equal", owner="first", durability=Durability.ALL).id
        if n3_misses_second_put:
            arena.cluster.kill("n3")
            call("n1", "put_bytes", b"equal", owner="second")
            arena.boot("n3")
            until(lambda: arena.node("n3"))
            assert lacks_claim(arena.cluster.node("n3"), blob, "second")
        else:
            call("n1", "put_bytes", b"equal", owner="second", durability=Durability.ALL)
        call("n3", "delete", blob, owner="first")
        if n3_misses_second_put:
            assert world.failures or not has_intact(arena.cluster.node("n3"), blob)
            until(lambda: has_intact(arena.cluster.node("n3"), blob))
        return {failure.name for failure in world.failures}


def test_a_replica_that_missed_the_put_of_a_second_owner_may_drop_its_copy():
    """The other replicas keep theirs, and repair restores it."""
    assert set() == drop_after_two_puts(n3_misses_second_put=True)


def test_a_replica_that_drops_the_copy_of_an_owner_that_it_knows_is_a_violation(monkeypatch):
    monkeypatch.setattr(blob_store, "release", lambda pins, _: Pins((), pins.live))
    assert {"B6 needed blob dropped"} == drop_after_two_puts(n3_misses_second_put=False)


def test_replicas_that_all_forget_a_second_owner_are_a_violation(monkeypatch):
    monkeypatch.setattr(blob_store, "merge", lambda ours, theirs: ours if ours.live else theirs)
    assert {"B6 needed blob dropped"} == drop_after_two_puts(n3_misses_second_put=False)


@pytest.mark.parametrize("is_purged", [True, False])
def test_only_a_purge_that_has_begun_excuses_the_loss_of_a_jobs_blobs(monkeypatch, is_purged):
    """The purge is interrupted before it releases the blobs, and a collection deletes them."""

    async def interrupted(original, jobs, name, **options):
        await original(jobs, name, **options)
        return []

    damage(monkeypatch, Jobs, "_delete", interrupted)
    if not is_purged:  # The same blobs are collected, but the checker sees no purge.
        monkeypatch.setattr(BlobRules, "ended", lambda *_: None)
    schedule = Schedule(
        seed=7,
        nodes=3,
        duration_s=25.0,
        knobs={
            "storage.lease_s": 2.0,
            "storage.trash_s": 2.0,
            "storage.collection_interval_s": 4.0,
        },
        workloads=(WorkloadSpec("repeats", {"clients": 1, "pause_s": 6.0}),),
        checkers=("blobs",),
        heal=False,
    )
    outcome = execute(schedule)
    rules = {failure.name.split()[0] for failure in outcome.failures}
    assert rules == (set() if is_purged else {"B1"})
    assert outcome.marks["blob.removed"]
