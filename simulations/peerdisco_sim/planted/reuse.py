"""Planted bugs of jobs that reuse stored outputs."""

from __future__ import annotations

from msgspec.structs import replace

from peerdisco.messages import WIRE, StoredTask
from peerdisco.node.coordination.scheduling.reuse import Reusable
from peerdisco.node.coordination.state import task_keys
from peerdisco_sim.planted.bug import bug, focused, put
from peerdisco_sim.run.schedule import Schedule


def _reusing(seed: int) -> Schedule:
    work = {"reuse": {"jobs_max": 20, "pause_s": 0.1}}
    return focused(seed, work=work, kinds=("kill",), knobs={"coordination.wire": WIRE}, nodes=3)


@bug("J1 wrong result", schedule=_reusing)
def key_without_producers() -> None:
    """A task that reads a whole stage is reused although that stage has other outputs now."""
    put(task_keys, "_hash_common_inputs", lambda _state, _stage: (b"", b""))


@bug("J1 wrong result", schedule=_reusing)
def mended_input_resumed() -> None:
    """A task without a finished one of its key takes over another of its stage."""
    original = Reusable._find_stored

    def stored(self: Reusable, stage: int, key: bytes) -> StoredTask | None:
        others = self._resumed[stage].values() if stage < len(self._resumed) else ()
        return original(self, stage, key) or next(iter(others), None)

    put(Reusable, "_find_stored", stored)


def _dirty(seed: int) -> Schedule:
    work = {"dirty": {"jobs_max": 20, "pause_s": 0.1}}
    return focused(seed, work=work, kinds=("kill",), knobs={"coordination.wire": WIRE}, nodes=3)


@bug("J1 wrong counters", schedule=_dirty)
def counters_not_resumed() -> None:
    """The finished tasks of a failed job are kept without their counters."""
    original = task_keys._rebuild_outcome
    put(task_keys, "_rebuild_outcome", lambda *given: replace(original(*given), counters=()))


@bug("J1 wrong bad records", schedule=_dirty)
def bad_records_not_resumed() -> None:
    """The finished tasks of a failed job are kept without their lists of bad records."""
    original = task_keys._rebuild_outcome
    put(task_keys, "_rebuild_outcome", lambda *given: replace(original(*given), side_results=None))
