"""Planted bugs in the reuse of cached or resumed task outputs."""

from functools import partial

from msgspec.structs import replace

from peerdisco.messages import WIRE
from peerdisco.node.coordination.scheduling.reuse import Reusable
from peerdisco.node.coordination.state import task_keys
from peerdisco.spec.messages.task_messages import StoredTask
from peerdisco_sim.planted.bug import bug, focus_schedule, put, replaces
from peerdisco_sim.run.schedule import Schedule


def _with_kills(kind: str, seed: int) -> Schedule:
    return focus_schedule(
        seed,
        work={kind: {"jobs_max": 20, "pause_s": 0.1}},
        kinds=("kill",),
        knobs={"coordination.wire": WIRE},
        nodes=3,
    )


@bug("J1 wrong result", schedule=partial(_with_kills, "reuse"))
def key_without_producers() -> None:
    """Plant a bug that reuses a cached task although the previous stage's outputs changed."""
    put(task_keys, "_hash_common_inputs", lambda _state, _stage: (b"", b""))


@bug("J1 wrong result", schedule=partial(_with_kills, "reuse"))
def mended_input_resumed() -> None:
    """Plant a bug that reuses another task's outputs when no stored task has a matching key."""
    original = Reusable._find_stored

    @replaces(Reusable, "_find_stored")
    def stored(self: Reusable, stage: int, key: bytes) -> StoredTask | None:
        others = self._resumed[stage].values() if stage < len(self._resumed) else ()
        return original(self, stage, key) or next(iter(others), None)


@bug("J1 wrong counters", schedule=partial(_with_kills, "dirty"))
def counters_not_resumed() -> None:
    """Plant a bug that drops the counters of the tasks that a resumed job reuses."""
    original = task_keys._rebuild_outcome
    put(task_keys, "_rebuild_outcome", lambda *given: replace(original(*given), counters=()))


@bug("J1 wrong bad records", schedule=partial(_with_kills, "dirty"))
def bad_records_not_resumed() -> None:
    """Plant a bug that drops the bad records of the tasks that a resumed job reuses."""
    original = task_keys._rebuild_outcome
    put(task_keys, "_rebuild_outcome", lambda *given: replace(original(*given), side_results=None))
