"""Planted bugs in jobs, in calls between nodes, and in membership."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from peerdisco.messages import GPU, WIRE
from peerdisco.node.coordination.agent.headroom import Devices, Headroom
from peerdisco.node.coordination.leader.coordinator import Coordinator
from peerdisco.node.coordination.leader.finalizer import Finalizer
from peerdisco.node.coordination.scheduling import standbys
from peerdisco.node.coordination.scheduling.decisions import Decisions
from peerdisco.node.coordination.state import contributions, task_keys
from peerdisco.node.coordination.state.grouping import InputGroup
from peerdisco.node.coordination.state.log_events import AttemptEnded, JobPhase, StandbyAdopted
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import Attempt, JobTask, TaskKey
from peerdisco.node.coordination.state.transitions import attempts, losses, mutations, revising
from peerdisco.node.coordination.state.transitions.mutations import change_task
from peerdisco.node.peers.service import Peers
from peerdisco.spec.messages.task_messages import Finished
from peerdisco.spec.shuffle.merges import Merge
from peerdisco.worker import service
from peerdisco.worker.inputs.input_streams import InputStreams
from peerdisco.worker.messages import LocalInput, Stream
from peerdisco_dht.blobs import blob_store
from peerdisco_dht.blobs.blobs import Blobs
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.calls import NOTHING, Nothing
from peerdisco_gossip.members import MemberState
from peerdisco_gossip.merger import ClaimMerger
from peerdisco_gossip.messages import Alive, Claim
from peerdisco_sim.campaign.swarm import with_hit_decisions, with_lost_sources
from peerdisco_sim.planted.bug import (
    DURATION_S,
    NO_FAULTS,
    bug,
    focus_schedule,
    put,
    replaces,
    with_work,
)
from peerdisco_sim.run.schedule import Fault, Place, Schedule, WorkloadSpec
from peerdisco_sim.streams import stream

SLOW = 25
LOSSES = 15


@bug("F1", schedule=with_work("small_jobs", "wordcount"))
def no_fencing() -> None:
    """Plant a bug that makes a coordinator send task assignments before committing them.

    It does so even after it has lost the leadership.
    """
    original = Coordinator._commit

    @replaces(Coordinator, "_commit")
    async def commit(self: Coordinator, decisions: Decisions) -> bool:
        for response in decisions.responses:
            self._respond(response)
        return await original(self, decisions)


def _slow_workers(seed: int) -> Schedule:
    """Build a schedule with slow workers, to trigger speculative (backup) attempts.

    These start while several tasks are still running.
    """
    draws = stream(seed, "planted", "double output")
    faults = [
        Fault(
            round(draws.uniform(1.0, DURATION_S - 5), 3),
            draws.choice(("worker_slow", "worker_slow", "pause")),
            draws.choice(("worker", "any:2")),
        )
        for _ in range(SLOW)
    ]
    return focus_schedule(
        seed,
        work={"wordcount": {}, "sort": {}},
        kinds=("worker_slow", "pause", "slow", "disk_slow", "partition"),
        faults=faults,
        knobs={"coordination.scheduler.backup_after_s": 0.5},
    )


@bug("J1", "J2", "wrong result", schedule=_slow_workers)
def double_output() -> None:
    """Plant a bug that counts records twice if a task and its speculative copy both succeed."""
    original = attempts._on_success

    @replaces(attempts, "_on_success")
    def finished(state: JobState, attempt: Attempt, outcome: Finished, end: AttemptEnded) -> None:
        task = state.task((attempt.stage, attempt.task))
        if task.done:
            outputs = sorted((*task.outputs, *outcome.outputs), key=lambda output: output.label)
            change_task(state, attempt.stage, attempt.task, outputs=tuple(outputs))
            return
        others = {number: state.attempts[number] for number in task.running}
        original(state, attempt, outcome, end)
        state.lost_attempts.update(others)


def _busy_gpus(seed: int) -> Schedule:
    """Build a schedule with many overlapping jobs on two nodes that have more slots than GPUs."""
    return Schedule(
        seed=seed,
        nodes=2,
        places=(Place(slots=12, gpus=2),) * 2,
        duration_s=10.0,
        workloads=(WorkloadSpec("resources", {"clients": 6}),),
        faults=(Fault(0.0, "worker_slow", "all", {"for_s": 10.0, "factor": 5.0}),),
    )


@bug("J10", schedule=_busy_gpus)
def summed_gpus() -> None:
    """Plant a bug that treats two half-free GPUs as one free GPU."""

    @replaces(Headroom, "_count_on_gpus")
    def count(self: Headroom, gpus: int) -> int:
        return sum(self.gpus) // gpus

    @replaces(Headroom, "pick")
    def pick(self: Headroom, gpus: int, _recent: Devices = ()) -> Devices:
        emptiest = sorted(range(len(self.gpus)), key=lambda number: -self.gpus[number])
        return tuple(emptiest[: -(-gpus // GPU)])


@bug("J9", "J1 result not there", schedule=with_work("small_jobs"))
def ready_before_stored() -> None:
    """Plant a bug that reports a job as ready while its small results are still being stored."""
    put(Finalizer, "is_saving", property(lambda _: False))


@bug("J6 kill not committed", "R7", schedule=with_work("small_jobs"))
def early_kill() -> None:
    """Plant a bug that acknowledges a kill before it is committed."""

    @replaces(Coordinator, "kill")
    async def kill(self: Coordinator, cause: str = "") -> Nothing:
        self._finalizer.released.set()
        (await self._wait_for_core()).end(JobPhase.KILLED, None, self._ports.wall_time(), cause)
        self._turn_requested.set()
        return NOTHING


@bug("B6", "B1 blob lost", "J1 result not there", schedule=with_work("small_jobs"))
def greedy_purge() -> None:
    """Plant a bug that makes a purge release a job's blobs even if others still own them."""

    @replaces(blob_store, "release")
    def release(pins: Pins, _owner: str) -> Pins:
        return Pins((), tuple(sorted({*pins.gone, *pins.live})))


def _written(seed: int) -> Schedule:
    return focus_schedule(
        seed,
        work={"written": {"jobs_max": 10, "pause_s": 0.1}},
        kinds=NO_FAULTS,
        knobs={"coordination.wire": WIRE},
        nodes=3,
    )


@bug("J15", schedule=_written)
def shallow_purge() -> None:
    """Plant a bug that makes a purge release only the blobs that the job's archive lists."""

    @replaces(Blobs, "release_owners")
    async def release_owners(
        self: Blobs, owners: Sequence[str], others: Sequence[str] = ()
    ) -> None:
        del self, owners, others


def _lost_outputs(seed: int, *kinds: str) -> Schedule:
    """Build a schedule with brief power cuts, so that many running jobs lose task outputs."""
    draws = stream(seed, "planted", "lost outputs")
    times = (round(draws.uniform(1.0, DURATION_S - 5), 3) for _ in range(LOSSES))
    faults = [Fault(at, "power_cut", "worker", {"back_s": 0.5}) for at in times]
    return focus_schedule(
        seed,
        work={kind: {"pause_s": 0.1} for kind in kinds},
        kinds=NO_FAULTS,
        faults=faults,
        knobs={"coordination.wire": WIRE},
    )


@bug("J1 wrong result", schedule=lambda seed: _lost_outputs(seed, "scatter"))
def stale_consumer() -> None:
    """Plant a bug that keeps a finished task's outputs although its inputs have changed."""
    original = revising.undo_task

    def undo(state: JobState, key: TaskKey, at: float) -> None:
        if not state.task(key).done:
            original(state, key, at)

    def make_void(state: JobState, key: TaskKey, at: float) -> None:
        if not state.task(key).done:
            voiding(state, key, at)

    voiding = revising._make_void
    put(revising, "undo_task", undo)
    put(revising, "_make_void", make_void)


def _suspected_workers(
    seed: int, kind: str, target: str, *, every_s: int, after_s: float = 0.0
) -> Schedule:
    """Build a schedule in which workers fall silent, and only some return before they are dead."""
    draws = stream(seed, "planted", "suspected workers")
    faults = [
        Fault(
            float(at), "power_cut", target, {"back_s": draws.choice((3.0, 8.0)), "after_s": after_s}
        )
        for at in range(2, int(DURATION_S), every_s)
    ]
    return focus_schedule(
        seed,
        work={kind: {"pause_s": 0.1}},
        kinds=NO_FAULTS,
        faults=faults,
        knobs={"coordination.wire": WIRE},
        nodes=5,
    )


@bug(
    "J1 wrong result",
    schedule=lambda seed: _suspected_workers(seed, "scatter", "source", every_s=3, after_s=0.1),
)
def unchecked_standby() -> None:
    """Plant a bug that assumes that a standby has reproduced the outputs that it replaces."""
    original = attempts.on_standby_adopted

    @replaces(attempts, "on_standby_adopted")
    def adopt(state: JobState, event: StandbyAdopted) -> None:
        change_task(state, *state.lost_attempts[event.attempt].task_key, digest="")
        original(state, event)


@bug(
    "J8 forbidden backup",
    schedule=lambda seed: _suspected_workers(seed, "resources", "worker", every_s=5),
)
def forbidden_standby() -> None:
    """Plant a bug that repeats a suspected node's tasks although their job allows no backups."""
    put(standbys, "can_speculate", lambda _state, _stage: True)


def _hit_decisions(seed: int) -> Schedule:
    """Build a schedule whose faults strike only just after a job's run-time plan decision."""
    return with_hit_decisions(
        focus_schedule(
            seed,
            work={"scans": {"pause_s": 0.1}},
            kinds=NO_FAULTS,
            knobs={"coordination.wire": WIRE},
        )
    )


@bug("J1 wrong result", schedule=_hit_decisions)
def stale_decision() -> None:
    """Plant a bug that keeps a stage's scan tasks after the plan no longer needs them.

    The plan changes when a rerun reverses one of the job's run-time decisions.
    """
    original = contributions.list_scan_groups

    @replaces(revising, "list_scan_groups")
    def list_scan_groups(state: JobState, stage: int) -> list[InputGroup]:
        kept = (task.scanned for task in state.stages[stage].tasks if task.is_scan)
        return original(state, stage) or [
            InputGroup(0, "", (), scanned=scanned) for scanned in kept
        ]


@bug("J1 wrong result", schedule=_hit_decisions)
def key_without_contributions() -> None:
    """Plant a bug that reuses a cached scan task although its parameters have changed.

    The parameters are the values (contributions) that earlier stages have passed on.
    """
    put(task_keys, "collect_contributions", lambda _state, _stage: {})


def _slow_reduces(seed: int) -> Schedule:
    return with_lost_sources(
        focus_schedule(
            seed,
            work={"dirty": {"pause_s": 0.1}},
            kinds=NO_FAULTS,
            knobs={"coordination.wire": WIRE, "coordination.scheduler.backup_after_s": 0.5},
        )
    )


@bug("J1 wrong counters", "J1 wrong totals", schedule=_slow_reduces)
def forgotten_counts() -> None:
    """Plant a bug that forgets a finished task's counters when its outputs are lost.

    The task is scheduled to run again, but may never do so.
    """
    original = mutations.reopen_task

    @replaces(losses, "reopen_task")
    def reopen_task(state: JobState, stage: int, number: int) -> None:
        state.cached.totals.pop(stage, None)
        original(state, stage, number)

    put(JobTask, "is_reopened", property(lambda _: False))


@bug("J1 wrong result", "J2", schedule=lambda seed: _lost_outputs(seed, "foreign"))
def unchecked_outputs() -> None:
    """Plant a bug that makes readers trust unsynced task outputs without verifying them."""
    original = InputStreams.add

    def add(self: InputStreams, streams: Sequence[Stream], inputs: Sequence[LocalInput]) -> object:
        return original(self, streams, [replace(given, checksum=b"") for given in inputs])

    def read(self: InputStreams, local: LocalInput, offset: int, size: int) -> bytes:
        try:
            return reading(self, local, offset, size)
        except OSError:
            self.damaged = None
            return b""

    reading = InputStreams.read
    put(InputStreams, "add", add)
    put(InputStreams, "read", read)


@bug("J1 wrong result", "J2", schedule=lambda seed: _lost_outputs(seed, "scatter"))
def short_merge() -> None:
    """Plant a bug that leaves one task out when small shuffle outputs are merged.

    The check of the record count, which would detect this, is disabled too.
    """
    original = Merge.cut

    @replaces(Merge, "cut")
    def cut(self: Merge, index: bytes) -> None:
        original(self, index if self._indexes else b"")

    put(service, "_check_bundles", lambda *_: None)


@bug("B8 too many calls", "M6", "N5", schedule=with_work("small_jobs"))
def retry_storm() -> None:
    """Plant a bug that immediately retries each failed call twice, without any limit."""
    original = Peers.call

    @replaces(Peers, "call")
    async def call(self: Peers, peer: str, method: str, body: bytes, *, timeout: float) -> bytes:
        try:
            return await original(self, peer, method, body, timeout=timeout)
        except OSError:
            again = (self.call(peer, method, body, timeout=timeout) for _ in range(2))
            responses = await asyncio.gather(*again)
            return responses[0]


@bug("M5", schedule=with_work("tags"))
def resurrection() -> None:
    """Plant a bug that lets an outdated gossip update mark a dead member as alive.

    The update has the same incarnation number as the member had when it died.
    """
    original = ClaimMerger._apply_claim

    @replaces(ClaimMerger, "_apply_claim")
    def apply_claim(self: ClaimMerger, claim: Claim, now: float) -> None:
        record = self.members.get(claim.id)
        if (
            isinstance(claim, Alive)
            and record is not None
            and record.state is MemberState.DEAD
            and (claim.generation, claim.incarnation) == (record.generation, record.incarnation)
        ):
            self._accept_claim(claim, record, now)
            self._queue.put(claim)
            return
        original(self, claim, now)
