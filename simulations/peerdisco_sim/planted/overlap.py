"""Planted bugs in stages that overlap."""

from peerdisco.messages import WIRE
from peerdisco.node.coordination.state.transitions import attempts, stages
from peerdisco_sim.campaign.swarm import with_overlaps
from peerdisco_sim.planted.bug import bug, focus_schedule, put
from peerdisco_sim.run.schedule import Schedule


def _overlapping(seed: int) -> Schedule:
    return with_overlaps(
        focus_schedule(
            seed,
            work={"overlap": {"pause_s": 0.1}},
            kinds=("kill",),
            knobs={"coordination.wire": WIRE},
            nodes=3,
        )
    )


@bug("J1 wrong result", schedule=_overlapping)
def early_types_kept() -> None:
    """Plant a bug that keeps the outputs of tasks that have used other than the final types."""
    for module in (attempts, stages):
        put(module, "confirm_types", lambda *_: None)


@bug("J3", schedule=_overlapping)
def early_error_counted() -> None:
    """Plant a bug that fails a job for an error that the final types would not have caused."""
    put(attempts, "is_early", lambda *_: False)
