"""Limits and timeouts for running tasks on this node."""

from dataclasses import dataclass

NICENESS_MAX = 19
"""The lowest CPU priority that a process can have."""


@dataclass(frozen=True, slots=True)
class ExecutionConfig:
    """The limits and timeouts with which a node runs tasks.

    Attributes:
        slots: The number of tasks that run at the same time. The default is the node's `--slots`.
        niceness: The niceness of tasks and of environment builds, from 0 to 19. The default keeps
            busy tasks from starving their node. Lower it if other programs starve the tasks. With
            0, as on an embedded node, tasks keep the node's own priority.
        workers_warm: The number of worker processes to start in advance for a job that is likely to
            need them.
        worker_idle_s: How long an idle worker process is kept.
        worker_tasks_max: How many short tasks of a job may share a process.
        lasting_idle_s: How long an idle persistent process (see `per_process`) is kept while its
            stage is not complete.
        lasting_idle_max: How many idle persistent processes a node keeps for each slot. A job
            does not end its own models' processes to meet this limit.
        shared_idle_s: How long a worker process that has run only SQL is kept for later queries.
            With 0, every job gets new processes.
        slot_wait_s: How long an attempt waits for a slot before it fails.
        start_timeout_s: How long a worker process may take to start.
        end_timeout_s: How long an ended worker may take to be reaped.
        memory_bytes_max: How much data a task may hold in memory before it spills to disk. The
            default depends on the node's memory.
        memory_bytes_shared: How much data all tasks may hold in memory together when the node runs
            more tasks than `slots`. The default depends on the node's memory.
        memory_spare: The fraction of memory that a node keeps free by stopping tasks, limited to
            between 64M and 1G. 0 disables memory monitoring.
        memory_wait_s: How long a node that is low on memory waits for running tasks to finish.
            After that, the node accepts one task per job at a time.
        fetches_max: How many inputs of one attempt are fetched at the same time.
        fetch_buffer_bytes: The disk space for inputs that a task has downloaded but not yet read.
            Further inputs are downloaded while the task reads.
        fetch_timeout_s: How long a download of a task's input may stall before it fails.
        fetch_tries: How many times an intermediate output is requested if its node drops the
            connection.
        fetch_pause_s: The pause before the second request for an intermediate output. The pause
            doubles with each further request.
        restore_timeout_s: How long restoring a cached output, or checking an input's version, may
            stall before the task is run instead.
        spool_bytes_max: Maximum disk space for the fetched inputs of one attempt. The node's
            reserve for metadata is kept free in any case.
        shared_bytes_max: The disk space for caching downloaded items and shared objects between a
            job's tasks. Data that is in use may exceed this limit.
        log_lines_max: How many of the last lines that an attempt printed are kept.
        log_lines_told: Maximum number of printed lines of an attempt that become events of the job
            each second. A long line counts as several, one for every 40 characters.
        log_line_characters_told: Printed lines are cut to this length in events.
    """

    slots: int = 1
    niceness: int = NICENESS_MAX
    workers_warm: int = 1
    worker_idle_s: float = 10.0
    worker_tasks_max: int = 64
    lasting_idle_s: float = 600.0
    lasting_idle_max: int = 2
    shared_idle_s: float = 180.0
    slot_wait_s: float = 60.0
    start_timeout_s: float = 30.0
    end_timeout_s: float = 5.0
    memory_bytes_max: int = 256 << 20
    memory_bytes_shared: int = 1 << 50
    memory_spare: float = 0.02
    memory_wait_s: float = 30.0
    fetches_max: int = 8
    fetch_buffer_bytes: int = 1 << 30
    fetch_timeout_s: float = 10.0
    fetch_tries: int = 3
    fetch_pause_s: float = 0.1
    restore_timeout_s: float = 5.0
    spool_bytes_max: int = 1 << 50
    shared_bytes_max: int = 4 << 30
    log_lines_max: int = 500
    log_lines_told: int = 100
    log_line_characters_told: int = 200

    def __post_init__(self) -> None:
        if not 0 <= self.niceness <= NICENESS_MAX:
            raise ValueError(f"execution.niceness must be from 0 to {NICENESS_MAX}")


@dataclass(frozen=True, slots=True)
class ExportConfig:
    """Limits on the processes that make previews and downloads.

    Attributes:
        previews_max: Maximum number of previews that are made at a time.
        downloads_max: Maximum number of downloads that are made at a time.
        queue_timeout_s: How long a download may wait in the queue before it starts.
        memory_bytes_max: Memory limit of each process for a preview or a download.
        preview_timeout_s: How long a preview may take.
        download_timeout_s: How long a download may take.
        stall_timeout_s: A download ends if its client reads nothing for this time, or if its
            process neither reads nor writes.
    """

    previews_max: int = 2
    downloads_max: int = 4
    queue_timeout_s: float = 10.0
    memory_bytes_max: int = 1 << 30
    preview_timeout_s: float = 30.0
    download_timeout_s: float = 6 * 3600.0
    stall_timeout_s: float = 120.0

    def __post_init__(self) -> None:
        if min(self.previews_max, self.downloads_max) < 1:
            raise ValueError("previews_max and downloads_max must be at least 1")
