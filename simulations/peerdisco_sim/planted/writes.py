"""Planted bugs in jobs that append to a tag."""

from typing import Any

from peerdisco.messages import WIRE
from peerdisco.spec.table_changes import Write
from peerdisco_dht import Tags
from peerdisco_sim.campaign.swarm import with_hit_commits
from peerdisco_sim.planted.bug import NO_FAULTS, bug, focus_schedule, put, replaces
from peerdisco_sim.run.schedule import Schedule


def _appending(seed: int) -> Schedule:
    return focus_schedule(
        seed,
        work={"appends": {"jobs_max": 12, "pause_s": 0.01}},
        kinds=NO_FAULTS,
        knobs={"coordination.wire": WIRE},
        nodes=3,
    )


def _leave_out(argument: str) -> None:
    original = Tags.replace

    @replaces(Tags, "replace")
    async def replace(self: Tags, *given: Any, **named: Any) -> Any:
        named[argument] = None
        return await original(self, *given, **named)


@bug("J1 wrong table", schedule=_appending)
def blind_append() -> None:
    """Plant a bug that makes a write overwrite another writer's concurrent change to a tag."""
    _leave_out("if_version")


@bug("J1 wrong table", schedule=lambda seed: with_hit_commits(_appending(seed), every_s=1.0))
def repeated_append() -> None:
    """Plant a bug that makes a job's new coordinator repeat its predecessor's write."""
    _leave_out("op_id")
    put(Write, "is_done_by", lambda *_: False)
