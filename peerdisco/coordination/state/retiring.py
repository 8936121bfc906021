"""How an attempt stops running, and what its task remembers of it. Pure; for `transitions.py`."""

from __future__ import annotations

from peerdisco.coordination.state.messages import AttemptState, TaskAttempt
from peerdisco.coordination.state.state import JobState
from peerdisco.coordination.state.tasks import PAST_MAX, Attempt
from peerdisco.spec.timing import Timing


def retire(
    state: JobState,
    number: int,
    at: float,
    end_state: AttemptState,
    reason: str,
    *,
    since: float = 0.0,
    timing: Timing | None = None,
) -> Attempt | None:
    """Remove an attempt from the running ones; without another one, its task is idle."""
    attempt = state.attempts.pop(number, None)
    if attempt is None:
        return None
    here = state.attempts_on[attempt.node]
    del here[number]
    if not here:
        del state.attempts_on[attempt.node]
    running = state.task((attempt.stage, attempt.task)).running
    ended = attempt.ended(number, at, end_state, reason, since=since, timing=timing)
    task = state.change_task(
        attempt.stage,
        attempt.task,
        running=tuple(one for one in running if one != number),
        past=past_with(state, attempt, ended),
    )
    if not task.running and not task.done:
        state.idle[attempt.stage].put_back(attempt.task)
    return attempt


def past_with(state: JobState, attempt: Attempt, ended: TaskAttempt) -> tuple[TaskAttempt, ...]:
    """A task's ended attempts with `ended` added; it replaces an earlier record as lost."""
    past = state.task((attempt.stage, attempt.task)).past
    others = (one for one in past if one.number != ended.number)
    return past if state.is_draft else (*others, ended)[-PAST_MAX:]
