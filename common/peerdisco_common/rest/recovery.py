"""The JSON messages of the REST API for continuing a cluster without its lost nodes.

See `messages.py` for the rules that all messages follow. Pure: it does no I/O and reads no clock.
"""

from peerdisco_common.rest.messages import View

PAUSE_REASON = "by `peerdisco recover`, because the last runs may have been forgotten"


class RecoveryRequest(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/recovery`.

    Attributes:
        nodes: The names or IDs of the lost nodes.
        confirmed: Whether to perform the next step; otherwise nothing is changed.
    """

    nodes: tuple[str, ...]
    confirmed: bool = False


class RecoveryPlan(View, frozen=True, kw_only=True):
    """What remains to be done, so that the cluster works without its lost nodes.

    Attributes:
        lost_nodes: The name of each lost node, by ID.
        survivors: The names of the nodes that continue.
        stale_tags: The fraction of all tags that may lack their last changes.
        lost_tags: The fraction of all tags that no survivor stores.
        continued_jobs: The jobs that continue from a survivor's log, and may repeat work.
        killed_jobs: The jobs that end, because no survivor has their log.
        pauses_schedules: Whether all schedules are paused, because they may be outdated.
        warning: A reason to doubt that the nodes are lost, or "".
        step: What the recovery is doing or waiting for.
        done: Whether the recovery is complete. Repeat a confirmed request until this is true.
    """

    lost_nodes: dict[str, str]
    survivors: tuple[str, ...]
    stale_tags: float = 0.0
    lost_tags: float = 0.0
    continued_jobs: tuple[str, ...] = ()
    killed_jobs: tuple[str, ...] = ()
    pauses_schedules: bool = False
    warning: str = ""
    step: str = ""
    done: bool = False
