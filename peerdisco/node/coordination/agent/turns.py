"""`Turns`: lets jobs of equal priority take turns on a node.

Pure: it does no I/O and reads no clock.

Jobs with the same priority and the same number of slots form a queue. A job stays at its position
for one *turn*, and then moves to the back. A job whose turn is over continues while no other job
waits, but yields to the next job that arrives. `slots.py` sorts the jobs by their positions.

A job with GPUs or reserved memory may have to load its model again in every turn, because the other
job's process displaces its own. Its turn therefore starts after its first task, and is extended if
that task took much longer than the later tasks.
"""

import msgspec

from peerdisco.messages import Resources
from peerdisco.node.coordination.scheduling.config import CoordinationConfig

LOADING_FACTOR = 4
"""A turn lasts at least this many times as long as the job took to load its model."""


class JobTurn(msgspec.Struct, eq=False):
    """One job's latest turn (time slice) in a node's round-robin order of jobs.

    Times are on the event loop's clock.

    Attributes:
        position: The job's position in the queue. The smallest position goes first.
        first_attempt: The attempt that began the turn.
        first_task_s: The duration of that attempt, or None while it runs.
        running: How many of the job's attempts are running.
        last_ended_at: When the job's latest attempt ended.
        used_s: The total duration of the job's ended attempts, in all its turns.
    """

    position: int = 0
    is_over: bool = True
    began_at: float = 0.0
    first_attempt: int = -1
    first_task_s: float | None = None
    running: int = 0
    last_ended_at: float = 0.0
    used_s: float = 0.0


class Turns:
    """Keeps the round-robin order of the jobs on one node."""

    def __init__(self, config: CoordinationConfig) -> None:
        self._config = config
        self._last_position = 0
        self._last_ended: JobTurn | None = None

    def join(self) -> JobTurn:
        """Add a new job at the back of the queue."""
        return JobTurn(self._last_position)

    def note_start(self, turn: JobTurn, attempt: int, now: float) -> None:
        """Record the start of an attempt.

        If the attempt takes over a slot from another job, a new time slice begins for its job.
        """
        was_away = not turn.running and now - turn.last_ended_at > self._config.stage_gap_s
        takes_over = self._last_ended is not turn
        if takes_over and (turn.is_over or was_away):
            turn.is_over = False
            turn.began_at = now
            turn.first_attempt = attempt
            turn.first_task_s = None
        turn.running += 1

    def note_end(
        self, turn: JobTurn, attempt: int, need: Resources, took_s: float, now: float
    ) -> None:
        """Record the end of an attempt.

        If the job's time slice (turn) is over, the job moves to the back of the queue.
        """
        self._last_ended = turn
        turn.running -= 1
        turn.used_s += took_s
        turn.last_ended_at = now
        if attempt == turn.first_attempt:
            turn.first_task_s = took_s
        if turn.is_over or now - turn.began_at >= self._compute_length_s(turn, need, took_s):
            turn.is_over = True
            self._last_position += 1
            turn.position = self._last_position

    def _compute_length_s(self, turn: JobTurn, need: Resources, last_task_s: float) -> float:
        """Return the length of a job's time slice, in seconds.

        The slice is longer for a job that was slow to load, for example because it loads a model.
        """
        config = self._config
        if not (need.gpus or need.memory_bytes):
            return config.job_turn_s
        longest_s = max(config.job_turn_s, config.job_turn_max_s)
        if turn.first_task_s is None:
            return longest_s
        # Estimate the loading time as the amount by which the first task was slower.
        loading_s = turn.first_task_s - last_task_s
        working_s = max(config.job_turn_s, LOADING_FACTOR * loading_s)
        return min(turn.first_task_s + working_s, longest_s)
