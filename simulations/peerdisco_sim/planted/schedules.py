"""Planted bugs that lose or duplicate scheduled runs, or the rows that those runs append."""

from typing import Any

from peerdisco.messages import WIRE
from peerdisco.node.schedules import core, state
from peerdisco.node.schedules.scheduler import Scheduler
from peerdisco.node.schedules.undo import Undo
from peerdisco.node.schedules.watched_tags import WatchedTags
from peerdisco_common.rest.schedules import RunState
from peerdisco_sim.planted.bug import NO_FAULTS, bug, focus_schedule, replaces
from peerdisco_sim.run.schedule import Fault, Schedule

DURATION_S = 12.0


def _calm(seed: int, *faults: Fault, kind: str = "schedules") -> Schedule:
    return focus_schedule(
        seed,
        work={kind: {"period_s": 1}},
        kinds=NO_FAULTS,
        faults=faults,
        knobs={"coordination.wire": WIRE},
        network={},
        nodes=3,
        duration_s=DURATION_S,
    )


def _with_power_cut(seed: int) -> Schedule:
    return _calm(seed, Fault(4.0, "power_cut", "all", {"back_s": 2.0}))


def _holds_with_partition(seed: int) -> Schedule:
    return _calm(seed, Fault(4.0, "partition", "coordinator", {"for_s": 3.0}), kind="holds")


@bug("C1", schedule=_with_power_cut)
def missed_times_skipped() -> None:
    """Plant a bug that makes a scheduled run skip the periods that earlier runs missed."""
    original = core.succeeded_until

    @replaces(core, "succeeded_until")
    def succeeded_until(schedule: state.Schedule, now: core.Now) -> float:
        since = original(schedule, now)
        return now.earliest - 1 if since and now.earliest - since > 5 else since


@bug("C1", schedule=_calm)
def change_during_run_lost() -> None:
    """Plant a bug that ignores other users' changes to a watched tag during a scheduled run.

    Every such change is attributed to the run itself.
    """

    @replaces(WatchedTags, "find_authors")
    async def find_authors(*_: Any) -> core.Authors:
        return core.Authors(has_others=False)


@bug("C2", "C3", schedule=_with_power_cut)
def successor_runs_again() -> None:
    """Plant a bug that makes a new scheduler repeat its predecessor's unfinished run."""
    original = Scheduler._follow_run

    @replaces(Scheduler, "_follow_run")
    async def follow_run(
        self: Scheduler, name: str, schedule: state.Schedule, now: core.Now
    ) -> state.Schedule:
        run = schedule.runs[0]
        own = vars(self).setdefault("own_runs", [])
        if run.state is RunState.STARTING:
            own.append(run.name)
        if run.name not in own:
            return core.withdraw_run(schedule)
        return await original(self, name, schedule, now)


@bug("C4", schedule=_holds_with_partition)
def purge_forgets_append() -> None:
    """Plant a bug that purges a scheduled run before its table appends have been recorded.

    The run's journal, which lists the appends, is deleted by the purge.
    """

    @replaces(Scheduler, "_record_before_purge")
    async def record_before_purge(*_: Any) -> None:
        pass


@bug("C6", schedule=_holds_with_partition)
def undo_keeps_rows() -> None:
    """Plant a bug that makes an undo restart a schedule without removing the failed run's rows."""
    original = Undo._list_tags

    @replaces(Undo, "_list_tags")
    async def list_tags(self: Undo) -> dict[str, set[str]]:
        tags = await original(self)
        return {tag: {run.partition("@")[0] for run in runs} for tag, runs in tags.items()}
