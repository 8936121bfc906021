"""Planted bugs of jobs that add to a tag."""

from __future__ import annotations

from typing import Any

from peerdisco.messages import WIRE
from peerdisco.spec.table_changes import Write
from peerdisco_dht import Tags
from peerdisco_sim.campaign.swarm import with_hit_commits
from peerdisco_sim.planted.bug import NO_FAULTS, bug, focused, put
from peerdisco_sim.run.schedule import Schedule


def _appending(seed: int) -> Schedule:
    work = {"appends": {"jobs_max": 12, "pause_s": 0.01}}
    return focused(seed, work=work, kinds=NO_FAULTS, knobs={"coordination.wire": WIRE}, nodes=3)


def _leave_out(argument: str) -> None:
    original = Tags.replace

    async def replace(self: Tags, *given: Any, **named: Any) -> Any:
        return await original(self, *given, **(named | {argument: None}))

    put(Tags, "replace", replace)


@bug("J1 wrong table", schedule=_appending)
def blind_append() -> None:
    """A write replaces the tag that it has read, even if another has changed it since."""
    _leave_out("if_version")


@bug("J1 wrong table", schedule=lambda seed: with_hit_commits(_appending(seed), every_s=1.0))
def repeated_append() -> None:
    """A job's next coordinator does not recognize the write of the one before."""
    _leave_out("op_id")
    put(Write, "is_done_by", lambda *_: False)
