"""The REST messages about node activity: tasks, logs, charts, events and membership views.

This module is pure.
"""

from peerdisco_common.rest.messages import Level, MemberView, View


class RunningTask(View, frozen=True, kw_only=True):
    """A task attempt that is running on a node.

    Attributes:
        stage: The number of the attempt's stage, from 0.
        gpus: The numbers of the GPUs that the attempt holds.
        slots: The slots that the attempt keeps busy, including any granted to a statement.
    """

    job: str
    stage: int
    stage_name: str
    task: int
    attempt: int
    running_s: float
    records_in: int = 0
    records_out: int = 0
    gpus: tuple[int, ...] = ()
    slots: int = 0


class EnvironmentView(View, frozen=True, kw_only=True):
    """A job's Python environment on a node, either ready for use or still being prepared.

    Attributes:
        name: The name of the environment's folder, which begins with the version of Python.
    """

    name: str
    is_ready: bool
    is_in_use: bool


class NodeActivity(View, frozen=True, kw_only=True):
    """A node's report of its own resource usage, tasks and jobs.

    Attributes:
        cpus_used: Cores that the daemon and its tasks have used over the last seconds.
        cpus: The machine's cores. `memory_bytes` and `memory_available_bytes` are machine-wide too.
        memory_used_bytes: The resident memory of the daemon and its tasks.
        tasks_done: How many attempts have succeeded since the node started. `tasks_failed` counts
            the unsuccessful attempts.
        tasks: The oldest running attempts. `tasks_running` is the total number.
        jobs: Some of the unfinished jobs that the node coordinates. `jobs_active` is the total
            number.
    """

    started_at: float = 0.0
    cpus_used: float = 0.0
    cpus: int = 0
    memory_used_bytes: int = 0
    memory_bytes: int = 0
    memory_available_bytes: int = 0
    tasks_done: int = 0
    tasks_failed: int = 0
    tasks_running: int = 0
    tasks: tuple[RunningTask, ...] = ()
    jobs_active: int = 0
    jobs: tuple[str, ...] = ()
    environments: tuple[EnvironmentView, ...] = ()


class NodeView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/nodes/{name}`.

    Attributes:
        missing: The reason why the node's `activity` report is not available.
    """

    member: MemberView
    activity: NodeActivity | None = None
    missing: str = ""


class LogLineView(View, frozen=True, kw_only=True):
    """One event of a node's log."""

    at: float
    level: str
    logger: str
    message: str
    traceback: str = ""


class NodeLog(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/nodes/{name}/log`, newest first."""

    lines: tuple[LogLineView, ...] = ()


class Point(View, frozen=True, kw_only=True):
    """One point of a chart: measurements summed over nodes, for the time step that ends at `at`.

    Attributes:
        nodes: How many nodes have a sample of this step.
        slots_busy: The mean number of busy slots during the step; `cpus_used` is a mean too.
        tasks_done: The successful attempts per second. `tasks_failed` is the rate of unsuccessful
            attempts.
        read_bytes: The bytes per second that were read by attempts that ended in this step.
            `written_bytes` is the same measure for their output.
        memory_bytes: Resident memory of daemons and tasks.
    """

    at: float
    nodes: int
    slots: float = 0.0
    slots_busy: float = 0.0
    tasks_done: float = 0.0
    tasks_failed: float = 0.0
    read_bytes: float = 0.0
    written_bytes: float = 0.0
    cpus_used: float = 0.0
    memory_bytes: float = 0.0


class History(View, frozen=True, kw_only=True):
    """The measurements of a node or of the cluster over the last hour, for charts.

    Attributes:
        until: The end of the last requested time step. It is 0 while samples are still being
            fetched from the nodes.
        points: One point per time step, oldest first. Steps without any sample are omitted.
        missing: The names of the nodes whose latest samples are missing.
    """

    step_s: float
    until: float = 0.0
    points: tuple[Point, ...] = ()
    missing: tuple[str, ...] = ()


class ClusterEvent(View, frozen=True, kw_only=True):
    """An event in the cluster's history, such as a change to a node's state.

    Attributes:
        number: A sequence number that increases with each event on the responding node.
        kind: The event's type, for programs: `started`, `joined`, `suspect`, `dead`, `stopped`,
            `left`, `back`, `upgraded`, `slots`, `paused`, `resumed`, `stores`, `draining`,
            `drained`, `removed`, `layout`, `disk_low`, `disk_full`, `disk_ok` or `ephemeral`.
        text: The event's description. If the event is about a node, display it after the node's
            name.
        node: The node's id; this and `name` are empty if the event is not about one node.
        level: The severity; None for a neutral event.
    """

    number: int
    at: float
    kind: str
    text: str
    node: str = ""
    name: str = ""
    level: Level | None = None


class ClusterEvents(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/cluster/events`, newest first."""

    events: tuple[ClusterEvent, ...] = ()


class Disagreement(View, frozen=True, kw_only=True):
    """A lasting difference between how another node and the responding node see the cluster.

    Attributes:
        lacks: Names of living nodes that the other node considers dead, or does not know.
        adds: Names of nodes that only the other node considers alive.
        epoch: The version number of the other node's layout (list of storage nodes), if it differs
            from the responding node's version.
    """

    name: str
    lacks: tuple[str, ...] = ()
    adds: tuple[str, ...] = ()
    epoch: int | None = None


class Agreement(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/cluster/agreement`.

    It compares the responding node's view of the cluster with the views of a few other nodes.

    Attributes:
        agree: The nodes that see the same living nodes and the same layout (list of storage nodes).
        undecided: The nodes that have only just begun to differ, or have not responded.
    """

    agree: tuple[str, ...] = ()
    disagree: tuple[Disagreement, ...] = ()
    undecided: tuple[str, ...] = ()
