"""Writes a run's timeline as one self-contained HTML file, using the web UI's style and script.

The content security policy allows this script and this style by their hashes and nothing else, so a
shared page cannot load anything, wherever it is opened. Without scripts it still has the verdict
and a table of the events, the last `TABLE_ROWS_MAX` if there are more.
"""

import base64
import hashlib
import html
import re
from collections.abc import Mapping, Sequence
from importlib.resources import files

from peerdisco_sim.campaign.execute import RunOutcome
from peerdisco_sim.timeline.watch import LEADS, RUNS, STATES, Sampler
from peerdisco_sim.world.recorder import TimedEvent
from peerdisco_webui.timeline import Bar, Link, Look, Mark, Row, Timeline

TABLE_ROWS_MAX = 5000
DETAIL_CHARACTERS_MAX = 2000
LEGEND = {STATES["up"]: "up", STATES["starting"]: "starting", STATES["paused"]: "paused"}
LEGEND |= {STATES["down"]: "down", LEADS: "leads a group", RUNS: "runs a task"}
LOOKS: Mapping[str, Look] = {
    "fault": Look.WARNING,
    "violation": Look.FAILED,
    "leader": Look.CHANGE,
}
"""The style of the mark for each kind of event. Unlisted kinds use `Look.QUIET`."""

_PLACE = re.compile(r"\{\{ (\w+) \}\}")


def render(outcome: RunOutcome, sampler: Sampler, *, title: str, replay: str) -> str:
    """Return the HTML page for a run. `replay` is the command that reproduces the run."""
    style = _asset("peerdisco_webui", "static/style.css")
    script = _asset("peerdisco_webui", "static/timeline.js") + _asset(__package__, "page.js")
    policy = (
        f"default-src 'none'; script-src {_hash_of(script)}; style-src {_hash_of(style)}; "
        "base-uri 'none'; form-action 'none'"
    )
    first = next(iter(outcome.failures), None)
    texts = {
        "policy": policy,
        "title": title,
        "look": "danger" if first else "good",
        "verdict": f"Violation at {first.line()}" if first else "No violation",
        "facts": f"{outcome.schedule.nodes} nodes, {outcome.virtual_s:.1f} virtual seconds, "
        f"{sum(outcome.fired.values())} faults, {outcome.operations} operations",
        "replay": replay,
    }
    parts = {name: html.escape(text) for name, text in texts.items()} | {
        "style": style,
        "script": script,
        "data": timeline_of(outcome, sampler).encode(),
        "rows": "\n".join(map(_row, _listed(outcome))),
    }
    # Substitute in one pass, since the inserted text may itself contain placeholders.
    return _PLACE.sub(lambda place: parts[place[1]], _asset(__package__, "page.html"))


def timeline_of(outcome: RunOutcome, sampler: Sampler) -> Timeline:
    """Build the timeline, with a row for faults, one for each node, and one for the cluster."""
    sampler.finish(outcome.virtual_s)
    names = list(sampler.bars)
    marks: dict[str, list[Mark]] = {name: [] for name in [*names, ""]}
    for key, event in enumerate(_listed(outcome)):
        look = LOOKS.get(event.kind, Look.QUIET)
        mark = Mark(round(event.at, 4), look, f"{event.kind}: {_short(event)}", key)
        marks.get(event.node, marks[""]).append(mark)
    return Timeline(
        end=round(outcome.virtual_s, 4),
        rows=(
            Row("Faults", _faults(outcome.events, outcome.virtual_s)),
            *(Row(name, tuple(sampler.bars[name]), tuple(marks[name])) for name in names),
            Row("Cluster", (), tuple(marks[""])),
        ),
        legend=LEGEND,
        phases=tuple((round(e.at, 4), e.detail) for e in outcome.events if e.kind == "phase"),
        links=tuple(
            Link(
                round(sent.at, 5), 1 + names.index(sent.source), 1 + names.index(sent.target), what
            )
            for sent in sampler.sent
            if sent.source in names and sent.target in names
            for what in [f"{sent.what} ({sent.size} bytes)"]
        ),
    )


def _faults(events: Sequence[TimedEvent], end: float) -> tuple[Bar, ...]:
    """Build a timeline bar for each fault.

    Each bar has the fault's planned duration, but ends at the time `end` at the latest.
    """
    return tuple(
        Bar(
            round(event.at, 4),
            round(min(end, event.at + float(event.data.get("for_s", 0.0))), 4),
            Look.WARNING,
            event.detail,
        )
        for event in events
        if event.kind == "fault"
    )


def _listed(outcome: RunOutcome) -> list[TimedEvent]:
    """Return the last `TABLE_ROWS_MAX` events of the run, leaving out phase changes."""
    events = [event for event in outcome.events if event.kind != "phase"]
    return events[-TABLE_ROWS_MAX:]


def _row(event: TimedEvent) -> str:
    cells = (f"{event.at:.4f}", event.node, event.kind, _short(event))
    look = "bad" if event.kind == "violation" else ""
    return f'<tr class="{look}">{"".join(f"<td>{html.escape(cell)}</td>" for cell in cells)}</tr>'


def _short(event: TimedEvent) -> str:
    return event.detail[:DETAIL_CHARACTERS_MAX]


def _asset(package: str, name: str) -> str:
    return files(package).joinpath(name).read_text(encoding="utf-8")


def _hash_of(text: str) -> str:
    """Return the Content-Security-Policy hash that permits exactly this inline text."""
    digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
    return f"'sha256-{digest}'"
