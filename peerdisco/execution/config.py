"""Limits and timeouts for running tasks on this node."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ExecutionConfig:
    """Limits and timeouts of one node.

    Attributes:
        slots: Attempts that run at the same time. A node replaces the default by its `--slots`.
        workers_warm: Worker processes started ahead for each job that is likely to need them.
        worker_idle_s: How long an idle worker process is kept.
        worker_tasks_max: How many short tasks of a job may share a process.
        lasting_idle_s: How long an idle persistent process (see `per_process`) is kept while its
            stage is not complete.
        lasting_idle_max: How many idle persistent processes a node keeps for each slot.
        slot_wait_s: How long an attempt waits for a slot before it fails.
        start_timeout_s: How long a worker process may take to start.
        end_timeout_s: How long an ended worker may take to be reaped.
        memory_bytes_max: What one task may hold in memory before it spills to disk. A node computes
            the default from its memory.
        memory_bytes_shared: What all tasks may hold together, once there are more slots than
            `slots`. A node computes the default from its memory.
        memory_spare: The share of its memory that a node keeps free by ending a task, within 64M
            and 1G. With 0 it does not watch its memory.
        memory_wait_s: How long a node that is short of memory waits for its tasks to end, before it
            takes one task of each job at a time.
        fetches_max: Inputs of one attempt that are fetched at the same time.
        fetch_buffer_bytes: Disk space for the downloaded inputs of one attempt that it has not read
            yet; larger ones are fetched while it reads.
        fetch_timeout_s: How long a source may send nothing.
        fetch_tries: How often a segment is requested when its node drops the connection.
        fetch_pause_s: Pause before the second request for a segment; it doubles with each.
        restore_timeout_s: How long a source of stored outputs, or of the version of an input, may
            send nothing before the task runs instead.
        spool_bytes_max: Maximum disk space for the fetched inputs of one attempt. The node's
            reserve for metadata is kept free in any case.
        shared_bytes_max: Disk space for fetched items and their large values, which stay for a
            job's next tasks; those in use may exceed it.
        log_lines_max: How many of the last lines that an attempt printed are kept.
        log_lines_told: Maximum number of printed lines of an attempt that become events of the job
            each second. A long line counts as several, one for every 40 characters.
        log_line_characters_told: Printed lines are cut to this length in events.
    """

    slots: int = 1
    workers_warm: int = 1
    worker_idle_s: float = 10.0
    worker_tasks_max: int = 64
    lasting_idle_s: float = 600.0
    lasting_idle_max: int = 2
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


@dataclass(frozen=True, slots=True)
class EnvironmentsConfig:
    """Limits of the environments that jobs bring with `packages=`.

    Attributes:
        size_bytes_max: Disk space for environments, uv's cache and downloaded interpreters. Beyond
            it the least recently used are deleted, until three quarters are left; those in use may
            exceed it.
        builds_max: Environments that are built at the same time.
        build_timeout_s: Timeout of building an environment, with its downloads.
        warm_max: How many environments without a job keep the parent process of their workers.
        warm_idle_s: How long an environment without a job keeps its parent process.
    """

    size_bytes_max: int = 20 << 30
    builds_max: int = 2
    build_timeout_s: float = 1800.0
    warm_max: int = 4
    warm_idle_s: float = 600.0

    def __post_init__(self) -> None:
        if self.builds_max < 1:
            raise ValueError(
                "environments.builds_max must be 1 or more; --no-environments turns them off"
            )


@dataclass(frozen=True, slots=True)
class ExportConfig:
    """Limits on the processes that make previews and downloads.

    Attributes:
        previews_max: Maximum number of previews that are made at a time.
        downloads_max: Maximum number of downloads that are made at a time.
        queue_timeout_s: How long a download waits for its turn.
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
