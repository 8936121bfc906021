"""Builds the timeline of a job's task attempts on each node, from REST API responses.

Pure: it does no I/O and reads no clock.
"""

from peerdisco_common.plural import plural
from peerdisco_common.rest.jobs import JobView
from peerdisco_common.rest.tasks import PHASES, AttemptState, JobTimeline, SpanView
from peerdisco_common.units import brief_span, size
from peerdisco_webui.present import hue
from peerdisco_webui.timeline import Bar, Look, Mark, Row, Timeline

LOOKS = {
    AttemptState.DONE: Look.GOOD,
    AttemptState.RUNNING: Look.ACTIVE,
    AttemptState.FAILED: Look.FAILED,
    AttemptState.LOST: Look.WARNING,
    AttemptState.STOPPED: Look.QUIET,
}
BUILDING = "building the environment"
LEGEND = {
    Look.ACTIVE: "running",
    Look.FAILED: "failed",
    Look.WARNING: "lost",
    Look.QUIET: "stopped",
    Look.ABSENT: BUILDING,
}
SIGNS = {
    Look.FAILED: "failure",
    Look.WARNING: "retry",
    Look.REPEAT: "finished task ran again",
    Look.QUIET: "backup",
    Look.CHANGE: "new coordinator",
}


def build_timeline(times: JobTimeline, job: JobView) -> Timeline:
    """Build a job's timeline, with a row for each node that took part in the job."""
    start = job.submitted_at
    end = max((job.finished_at or times.at) - start, 0.0)
    takeovers = times.coordinators[1:]
    nodes = {span.node for span in times.spans} | {change.node for change in takeovers}
    lost = [loss for loss in job.losses if loss.node and loss.lost_at]
    nodes |= {build.node for build in times.builds} | {loss.node for loss in lost}
    bars: dict[str, list[Bar]] = {node: [] for node in sorted(nodes)}
    marks: dict[str, list[Mark]] = {node: [] for node in bars}
    for span in times.spans:
        began = max(span.started_at - start, 0.0)
        ended = span.finished_at - start if span.finished_at else end
        look = LOOKS[span.state]
        colour = hue(span.stage_number) if look in (Look.GOOD, Look.ACTIVE) else -1
        parts, details = _describe_phases(span, ended - began)
        bars[span.node].append(
            Bar(
                _round_time(began),
                _round_time(ended),
                look,
                _build_label(span),
                hue=colour,
                parts=parts,
                details=details,
            )
        )
        marks[span.node] += _build_marks(span, _round_time(began), _round_time(ended))
    for build in times.builds:
        ended = build.finished_at - start if build.finished_at else end
        bars[build.node].append(
            Bar(_round_time(build.started_at - start), _round_time(ended), Look.ABSENT, BUILDING)
        )
    for change in takeovers:
        at = _round_time(max(change.at - start, 0.0))
        marks[change.node].append(Mark(at, Look.CHANGE, "took over as coordinator"))
    for loss in lost:
        # A job with temporary results may lose a node after its timeline has ended.
        if (at := max(loss.lost_at - start, 0.0)) <= end:
            marks[loss.node].append(Mark(_round_time(at), Look.FAILED, "node lost"))
    shown = {bar.look for row in bars.values() for bar in row}
    signs = {mark.look for row in marks.values() for mark in row}
    sign_texts = dict(SIGNS)
    if lost:
        sign_texts[Look.FAILED] = "failure or lost node" if Look.FAILED in shown else "lost node"
    return Timeline(
        end=_round_time(end),
        rows=tuple(
            Row(node, tuple(sorted(bars[node], key=lambda bar: bar.start)), tuple(marks[node]))
            for node in bars
        ),
        legend={look: text for look, text in LEGEND.items() if look in shown},
        signs={look: text for look, text in sign_texts.items() if look in signs},
        phases=tuple(
            (_round_time(max(stage.started_at - start, 0.0)), stage.name)
            for stage in times.stages
            if stage.tasks or stage is times.stages[-1]
        ),
        hues=tuple(
            (hue(number), stage.name) for number, stage in enumerate(times.stages) if stage.tasks
        ),
        parts=PHASES if any(span.timing for span in times.spans) else (),
    )


def _round_time(seconds: float) -> float:
    return round(seconds, 3)


def _describe_phases(span: SpanView, length_s: float) -> tuple[tuple[int, ...], str]:
    """Return the percentage of a timeline bar's time in each phase, and a tooltip for it.

    Unless the attempt has succeeded, the phases cover only the time that was reported so far.
    """
    if (timing := span.timing) is None:
        return (), ""
    phases = timing.phases
    whole_s = max(sum(phases.values()), 0 if span.state is AttemptState.DONE else length_s) or 1
    parts = tuple(round(100 * seconds / whole_s) for seconds in phases.values())
    named = (name for name, part in zip(phases, parts, strict=True) if part)
    figures = ", ".join(f"{name} {brief_span(phases[name])}" for name in named)
    return parts, f"{figures}\nCPU {brief_span(timing.cpu_s)}, peak {size(timing.peak_bytes)}"


def _build_label(span: SpanView) -> str:
    """Return a bar's label, such as `map 3` or `map 3 and 45 more, 2 lost: node lost`."""
    text = f"{span.stage} {span.task}"
    if span.attempts > 1:
        text += f" and {span.attempts - 1} more"
        ending = "lost" if span.state is AttemptState.LOST else "failed or lost"
        return f"{text}, {span.failed} {ending}: {span.reason}" if span.failed else text
    if span.backup:
        text = f"backup of {text}"
    elif span.reruns:
        text = f"rerun of {text}"
    return f"{text} {span.state.value}: {span.reason}" if span.reason else text


def _build_marks(span: SpanView, began: float, ended: float) -> list[Mark]:
    """Return the timeline marks for an attempt that repeated a task, was speculative, or failed."""
    name = f"{span.stage} {span.task}" if span.attempts == 1 else f"{span.attempts} attempts"
    marks = []
    if span.retry:
        marks.append(Mark(began, Look.WARNING, f"retry of {name}"))
    if span.reruns:
        repeated = name if span.attempts == 1 else plural(span.reruns, "task")
        marks.append(Mark(began, Look.REPEAT, f"{repeated} ran again, because outputs were lost"))
    if span.backup:
        marks.append(Mark(began, Look.QUIET, f"backup of {name}"))
    # A lost attempt is not a failure of its task or node, and the stages do not count it as one.
    if span.state is AttemptState.FAILED:
        marks.append(Mark(ended, Look.FAILED, _build_label(span)))
    return marks
