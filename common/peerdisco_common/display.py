"""Formats times, nodes and jobs, so that the terminal and the web UI use the same words."""

import datetime as dt
from collections.abc import Iterable, Sequence

from peerdisco_common.plural import plural
from peerdisco_common.rest.bad_records import NO_SUCCESS, TOO_MANY
from peerdisco_common.rest.jobs import (
    CallsView,
    JobState,
    JobSummary,
    JobView,
    LossView,
    Outcome,
    StageView,
)
from peerdisco_common.rest.messages import ClusterFacts, MemberView
from peerdisco_common.rest.tasks import SlowTaskView, StageTimes
from peerdisco_common.units import UNKNOWN, brief_span, size, span

SKEWED_SHOWN_MAX = 5


def few(names: Sequence[str]) -> str:
    """Format the first three names, followed by the number of remaining names."""
    more = f" and {len(names) - 3} more" if len(names) > 3 else ""
    return ", ".join(names[:3]) + more


def memory(member: MemberView) -> str:
    """Format a node's reserved and total memory like a job's `memory` option: `2/15.6G`."""
    if not member.memory_bytes:
        return UNKNOWN
    unit, name = (1 << 30, "G") if member.memory_bytes >= 1 << 30 else (1 << 20, "M")
    taken = round(member.memory_taken_bytes / unit, 1)
    # A small reservation must not be rounded down to look like none.
    if member.memory_taken_bytes:
        taken = max(taken, 0.1)
    return f"{taken:g}/{round(member.memory_bytes / unit, 1):g}{name}"


def gpus(member: MemberView) -> str:
    """Format a node's reserved and total GPUs: `1.25/2`."""
    return f"{round(sum(member.gpus_taken), 3):g}/{member.gpus}" if member.gpus else UNKNOWN


def release(node: MemberView | ClusterFacts) -> str:
    """Format a node's release as `0.4.0 (build 3f9a1c0b77de)`; empty if it is unknown."""
    return f"{node.version} (build {node.build})" if node.build else node.version


def pause(member: MemberView) -> str:
    """Describe why a node is paused: `paused by an operator`, or `paused: new fan`."""
    return member.paused if member.paused.startswith("paused ") else f"paused: {member.paused}"


def moment(at: float) -> str:
    """Format a timestamp in UTC, to the second; 0 is shown as unknown."""
    if at <= 0:
        return UNKNOWN
    return dt.datetime.fromtimestamp(at, dt.UTC).strftime("%Y-%m-%d %H:%M:%S")


def resume_hint(job: JobView, now: float, *, in_shell: bool = False) -> str:
    """Return a sentence that explains how to resume a job, or "" if it cannot be resumed."""
    if job.resumable_until <= now or job.resume_obstacle:
        return ""
    how = f'resume="{job.name}" (--resume in a shell)'
    if in_shell:
        how = f"--resume {job.name} (resume= in Python)"
    until = moment(job.resumable_until)
    hint = f"To keep its finished tasks, run it again with {how} before {until} UTC."
    if job.error is not None and job.error.message.startswith(NO_SUCCESS):
        return f"Fix the cause of the bad records. {hint}"
    if has_too_many_bad_records(job):
        return f"Fix the cause of the bad records, or raise max_bad_records to accept them. {hint}"
    return hint


def has_too_many_bad_records(job: JobView) -> bool:
    """Return True if a job has failed because it exceeded its `max_bad_records`."""
    return job.error is not None and job.error.message.startswith(TOO_MANY)


def standing_out(stages: Iterable[tuple[int, StageTimes]]) -> list[tuple[int, SlowTaskView]]:
    """Return the tasks that are unusually slow or large, as (stage number, task) pairs.

    Running tasks come first. Within each group, the longest task comes first.
    """
    found = {
        (number, task.task): task
        for number, stage in stages
        for task in (*stage.large, *stage.slow)
    }
    ranked = sorted(found.items(), key=lambda one: (not one[1].running, -one[1].duration_s))
    return [(number, task) for (number, _), task in ranked[:SKEWED_SHOWN_MAX]]


def skew(task: SlowTaskView) -> str:
    """Describe a straggler: `took 8.3 s on node-b, 21 times the median`."""
    verb = "has been running for" if task.running else "took"
    words = f"{verb} {brief_span(task.duration_s)} on {task.node}"
    if task.duration_s >= 2 * task.median_s > 0:
        words += f", {task.duration_s / task.median_s:,.0f} times the median"
    if task.bytes_in and task.bytes_in >= 2 * task.median_bytes:
        words += f"; it read {size(task.bytes_in)}, the median task {size(task.median_bytes)}"
    return f"{words}; a second copy runs on {task.backup}" if task.backup else words


def listed_name(job: JobSummary) -> str:
    """Return a job's name for a job listing, followed by a hint about what the job does.

    For a map, the hint is the function's name. For a query, it is the target or the sources,
    followed by the query's SQL or last steps.
    """
    about = job.function or ": ".join(filter(None, (job.subject, job.query)))
    return f"{job.name} ({about})" if about else job.name


def shows_text(job: JobSummary, text: str) -> bool:
    """Return True if a job's name, as any list shows it, or its reason contains `text`.

    Case and the amount of white space are ignored.
    """
    start, at, suffix = job.name.partition("@")
    shown = f"{listed_name(job)} {job.reason} {start} {job.function or job.subject}{at}{suffix}"
    return " ".join(text.casefold().split()) in " ".join(shown.casefold().split())


def failed_items(job: JobSummary) -> int:
    """Count a map job's failed items, including shell commands that exited with an error."""
    return job.items_failed + job.commands_failed


def outcome(job: JobSummary) -> str:
    """Return a job's state as users see it: `running`, `done`, `failed` or `killed`."""
    if job.state is JobState.DEAD:
        return "killed" if job.outcome is Outcome.KILLED else "failed"
    return "done" if job.state is JobState.READY else "running"


def job_state(job: JobSummary, *, is_terminal: bool = True) -> str:
    """Return a job's state as text.

    If `is_terminal` is true, the text uses the same words as the web UI. Otherwise, it is the raw
    state from the API, which scripts parse.
    """
    return outcome(job) if is_terminal else job.state.value


def with_failures(state: str, job: JobSummary) -> str:
    """Add the number of bad records or failed calls to a job's state: `done, 3 failed`."""
    if job.state is JobState.READY and job.bad_records:
        return f"{state}, {bad_record_tally(job)}"
    if job.state is not JobState.READY or not (failed := failed_items(job)):
        return state
    return f"{state}, {'all' if failed == job.items > 1 else many(failed)} failed"


def bad_record_tally(job: JobSummary) -> str:
    """Format the number of records that a job has skipped: `1,200 bad records`."""
    return f"{many(job.bad_records)} bad record{'s' * (job.bad_records != 1)}"


def item_tally(job: JobSummary) -> str:
    """Format a map job's progress: `1,200 of 2,000 items done, 3 of them failed`."""
    words = f"{many(job.items_done)} of {many(job.items)} item{'s' * (job.items != 1)} done"
    failed = failed_items(job)
    return f"{words}, {many(failed)} of them failed" if failed else words


def describe_loss(loss: LossView, job: JobSummary) -> str:
    """Return the sentences that say which node a job has lost, and how much work that has cost."""
    if loss.lost_at:
        subject = f"Node {loss.node} was" if loss.node else "Further nodes were"
        times = f" {many(loss.repeats + 1)} times, most recently" if loss.repeats else ""
        cause = f"{subject} lost{times} at {moment(loss.lost_at)} UTC"
    else:
        cause = f"Outputs on {f'node {loss.node}' if loss.node else 'further nodes'} were lost"
    if loss.interrupted:
        cause += f", which interrupted {plural(loss.interrupted, 'running task')}"
    tasks = f"{many(loss.tasks)} finished task{'s' * (loss.tasks != 1)}"
    if not loss.tasks:
        cost = "No finished task ran again"
    elif loss.reruns == loss.tasks:
        cost = f"{tasks} ran again"
    elif job.state.is_final:
        cost = f"Of {tasks} whose work was lost, {many(loss.reruns)} ran again"
    else:
        cost = f"{tasks} must run again ({many(loss.reruns)} started so far)"
    if not loss.discarded_s:
        return f"{cause}. {cost}."
    return f"{cause}. {cost}. The discarded attempts took about {span(loss.discarded_s)} in total."


def rate(per_s: float) -> str:
    """Format a rate in the shortest time unit in which it is at least 1: `8.3/s`, `30/min`."""
    units = (("s", per_s), ("min", per_s * 60), ("h", per_s * 3600))
    fallback = units[-1] if per_s else units[0]
    unit, value = next(((unit, value) for unit, value in units if value >= 1), fallback)
    return f"{value:,.{0 if value >= 10 else 1}f}/{unit}"


def row_progress(stage: StageView) -> list[str]:
    """Format the progress of a statement, or the finished rows and the rate of a parallel step.

    Other stages return no phrases.
    """
    if stage.percent:
        return [f"about {stage.percent}% of the statement"]
    if not stage.rows:
        return []
    done = f"{stage.rows_done:,} of {stage.rows:,} rows"
    return [done, rate(stage.rows_per_s)] if stage.rows_per_s else [done]


def call_facts(calls: CallsView, job: JobSummary) -> dict[str, str]:
    """Format a function's call statistics for display, as a dict from caption to value.

    These statistics exist for functions that have call limits.
    """
    facts = {"made": many(calls.made), "remembered": many(calls.remembered - calls.equal)}
    if calls.equal:
        facts["equal to another item"] = many(calls.equal)
    facts |= {"failed": many(calls.failed)}
    facts |= {"refused by the server": many(calls.refused)} if calls.refused else {}
    if job.state.is_final:
        return facts
    if calls.refused and calls.answered:
        facts["answered"] = many(calls.answered)
    if calls.paused_s:
        facts["until the pause ends"] = span(calls.paused_s)
    facts["in flight"] = many(calls.in_flight)
    facts["now, slowed by the server" if calls.slowed_to else "now"] = rate(calls.rate)
    return facts if calls.left_s is None else facts | {"left": span(calls.left_s)}


def call_tally(calls: CallsView, job: JobSummary) -> str:
    """Format a function's call statistics as one line: `1,200 made, 30 remembered, 0 failed`."""
    return ", ".join(f"{figure} {words}" for words, figure in call_facts(calls, job).items())


def call_limits(calls: CallsView) -> str:
    """Format a function's limits on concurrency, rate and total calls: `200 at once, 8.3/s`.

    If the function's results are memoized, the name of their store is added.
    """
    limits = (
        calls.concurrency and f"{many(calls.concurrency)} at once",
        calls.max_rate and rate(calls.max_rate),
        calls.max_calls and f"{many(calls.max_calls)} in all",
        calls.remember and f"remembered in {calls.remember}",
    )
    return ", ".join(limit for limit in limits if limit)


def many(count: int) -> str:
    """Format a number with thousands separators: `50,000`."""
    return f"{count:,}"
