"""The timeline page: complete without scripts, alone in the world, and usable by keyboard."""

import itertools
import json
import re

import msgspec
import pytest
from click.testing import CliRunner

from peerdisco_sim.campaign.execute import RunOutcome, execute
from peerdisco_sim.run.schedule import Fault, Schedule
from peerdisco_sim.timeline.command import timeline
from peerdisco_sim.timeline.page import render, timeline_of
from peerdisco_sim.timeline.watch import STATES, Sampler
from peerdisco_sim.world.failures import Failure
from peerdisco_sim.world.recorder import TimedEvent
from tests.browser import Browser

NASTY = '</script><script>alert("x")</script> {{ data }} & <b>'
SCHEDULE = Schedule(
    seed=3,
    nodes=3,
    duration_s=6.0,
    checkers=("hygiene",),
    faults=(
        Fault(1.0, "kill", "n2", {"back_s": 1.0}),
        Fault(2.5, "pause", "n3", {"for_s": 1.0}),
        Fault(3.0, "power_cut", "n1", {"back_s": 1.5}),
    ),
)


@pytest.fixture(scope="module")
def run():
    watcher = Sampler()
    outcome = execute(SCHEDULE, watchers=[watcher])
    assert not outcome.failures
    return outcome, watcher


@pytest.fixture(scope="module")
def page(run):
    """A page on which something is said to be violated."""
    outcome, watcher = run
    failure = Failure(4.0, "a rule", NASTY, "n2")
    events = [*outcome.events, TimedEvent(4.0, "n2", "violation", f"a rule: {NASTY}")]
    changed = RunOutcome(
        **{name: getattr(outcome, name) for name in outcome.__slots__}
        | {"failures": (failure,), "events": sorted(events, key=lambda event: event.at)}
    )
    return render(changed, watcher, title=f"title {NASTY}", replay="peerdisco simulate replay x")


@pytest.mark.ci
def test_rows_tell_who_was_up_who_led_and_who_was_down(run):
    faults, *nodes, _ = timeline_of(*run).rows
    rows = {row.name: row for row in nodes}
    assert ["n1", "n2", "n3"] == list(rows)
    for row in nodes:
        states = [bar for bar in row.bars if bar.text in STATES]
        assert all(one.end == other.start for one, other in itertools.pairwise(states)), states
    assert "down" in [bar.text for bar in rows["n2"].bars]
    assert "without power" in [bar.text for bar in rows["n1"].bars]
    assert "paused" in [bar.text for bar in rows["n3"].bars]
    assert any("leads layout in term" in bar.text for row in nodes for bar in row.bars)
    assert ["kill", "pause", "power_cut"] == [bar.text.split()[0] for bar in faults.bars][:3]


@pytest.mark.ci
def test_messages_are_labelled_with_their_type(run):
    kinds = {link.text.split(" ")[0] for link in timeline_of(*run).links}
    assert {"Ping", "Ack"} <= kinds
    assert {"Append", "AppendResponse", "NodeHeartbeat", "NodeHeartbeatResponse"} & kinds


def test_sampling_does_not_change_the_run(run):
    assert execute(SCHEDULE).digest == run[0].digest


@pytest.mark.ci
def test_page_content_is_escaped(page):
    assert '<script>alert("x")' not in page
    assert page.count("</script>") == 2
    data = re.search(r'<script type="application/json">(.*?)</script>', page, re.DOTALL)
    assert data is not None
    marks = [mark for row in json.loads(data[1])["rows"] for mark in row["marks"]]
    assert f"violation: a rule: {NASTY}" in [text for _, _, text, _ in marks]


@pytest.mark.ci
def test_page_forbids_external_resources(page):
    policy = re.search(r'http-equiv="Content-Security-Policy" content="([^"]*)"', page)
    assert policy is not None
    assert "default-src &#x27;none&#x27;" in policy[1]
    assert "unsafe" not in policy[1]
    assert not re.search(r'(?:src|href)\s*=\s*"', page)
    assert "http" not in page.replace("http-equiv", "").replace("http://www.w3.org/2000/svg", "")


@pytest.mark.ci
def test_without_scripts_the_table_holds_every_event(page):
    rows = re.findall(r"<tr class=", page)
    assert len(rows) > 10
    assert "kill n2" in page
    assert "Violation at t=4.000000: a rule on n2: " in page


@pytest.mark.quick
def test_an_unhandled_exception_has_its_row_and_its_mark():
    """The timeline also shows violations that the world itself has recorded."""

    class Saboteur(Sampler):
        def begin(self, arena):
            super().begin(arena)
            arena.world.after(1.0, lambda: loop_of(arena, "n2").call_soon([].pop))

    watcher = Saboteur()
    outcome = execute(msgspec.structs.replace(SCHEDULE, faults=()), watchers=[watcher])
    assert ["unhandled exception"] == [failure.name for failure in outcome.failures]
    what = "unhandled exception: IndexError: pop from empty list"
    row = next(row for row in timeline_of(outcome, watcher).rows if row.name == "n2")
    assert f"violation: {what}" in [mark.text for mark in row.marks]
    page = render(outcome, watcher, title="", replay="")
    assert re.search(rf'<tr class="bad"><td>1.0000</td><td>n2</td>.*{what}', page)


def loop_of(arena, name):
    loop = arena.cluster.node(name).loop
    assert loop is not None
    return loop


@pytest.mark.quick
def test_the_command_writes_one_file(tmp_path):
    file, output = tmp_path / "schedule.json", tmp_path / "x.html"
    file.write_bytes(msgspec.structs.replace(SCHEDULE, duration_s=2.0, faults=()).encode())
    result = CliRunner().invoke(timeline, [str(file), "-o", str(output), "--json"])
    assert 0 == result.exit_code, result.output
    assert "no violation" in result.output
    assert "schedule.json - timeline" in output.read_text()
    found = json.loads(result.output.splitlines()[-1])
    assert (1, 0, str(output)) == (found["seeds"], found["violations"], found["output"])
    wrong = CliRunner().invoke(timeline, ["-o", str(output)])
    assert 2 == wrong.exit_code


@pytest.mark.slow
@pytest.mark.needs_extra("chromium")
def test_the_page_can_be_used_by_keyboard(page, tmp_path):
    path = tmp_path / "x.html"
    path.write_text(page)
    browser = Browser(tmp_path / "profile")
    try:
        browser.open(path.as_uri())
        browser.script("new Promise(r => document.readyState === 'complete' ? r() : onload = r)")
        use_by_keyboard(browser)
    finally:
        browser.close()


def use_by_keyboard(browser):
    inside = "document.querySelector('time-line').shadowRoot"

    def about():
        return browser.script(f"{inside}.getElementById('about').textContent")

    def shown():
        return browser.script(f"{inside}.querySelector('output').textContent")

    browser.script(f"{inside}.getElementById('picture').focus()")
    whole = shown()
    browser.press("ArrowRight")
    first = about()
    assert first.startswith("0.0000 s n1, boot"), first
    browser.press("ArrowRight")
    assert about() != first
    browser.press("ArrowLeft")
    assert first == about()
    browser.press("f")
    assert about().startswith("4.0000 s n2, violation: a rule")
    assert "n1: " in about()
    current = "document.querySelector('tr[aria-current] td').textContent"
    assert "4.0000" == browser.script(current)
    browser.press("m", *"++++++++++++")
    assert whole != shown()
    assert "messages" in shown()
    assert browser.script(f"{inside}.querySelectorAll('.link').length") <= 1500
    element = "document.querySelector('time-line')"
    browser.script(f"void {element}.replaceChildren(...{element}.cloneNode(true).childNodes)")
    assert about().startswith("4.0000 s n2"), "new data changes neither view nor choice"
    assert whole.split(",")[0] != shown().split(",")[0]
    browser.press("0")
    assert whole == shown().split(",")[0]
    words = "document.getElementById('words')"
    browser.script(f"{words}.value = 'kill', {words}.dispatchEvent(new Event('input')), 0")
    rows = "[...document.querySelectorAll('#rows tr:not([hidden])')].map(r => r.textContent)"
    found = browser.script(rows)
    assert found
    assert all("kill" in row.lower() for row in found)
