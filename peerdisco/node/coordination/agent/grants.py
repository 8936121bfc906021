"""Decides how many threads and how much memory the task of a statement receives.

A query that runs as one statement waits only for its own slot. When it starts, the node adds the
free slots that no other job awaits, and counts them as busy until the task ends. This module is
pure.
"""

from msgspec.structs import replace

from peerdisco.spec.messages.task_messages import Assignment

THREAD_BYTES_MIN = 512 << 20
"""Each thread needs this much of the node's available memory."""
THREAD_BYTES_MAX = 2 << 30
"""If the memory is available, each thread may use about as much as a task of a stage."""


def grant_threads(task: Assignment, free_slots: int, memory_bytes: float) -> Assignment:
    """Return a statement's assignment with its threads, and with the memory that they may use.

    `free_slots` and `memory_bytes` are what the node can spare in addition to the task's own slots.
    """
    assert task.statement is not None
    threads = min(task.resources.slots + max(0, free_slots), task.statement.threads_max)
    if task.is_retry:  # Threads need memory, and the earlier attempt may have lacked it.
        threads = 1
    if task.memory_bytes:  # The client has fitted the threads to this limit.
        return replace(task, threads=threads)
    threads = max(1, int(min(threads, memory_bytes / THREAD_BYTES_MIN)))
    granted_bytes = int(min(memory_bytes, threads * THREAD_BYTES_MAX)) if threads > 1 else 0
    return replace(task, threads=threads, grown_bytes=max(task.grown_bytes, granted_bytes))
