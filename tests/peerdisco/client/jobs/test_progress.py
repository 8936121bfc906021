"""What a notebook shows of a job."""

import io
import sys
from types import SimpleNamespace

import pytest

from peerdisco.client.jobs import progress
from peerdisco.client.jobs.progress import display
from peerdisco_common.rest.jobs import AttemptView, JobState, JobView, Outcome, StageView
from peerdisco_common.terminal import EscapingStream

pytestmark = pytest.mark.quick


@pytest.fixture
def notebook(monkeypatch):
    """Stands for IPython in a kernel; has what is shown below the cell, each time it changes."""
    shown = []

    def show(content, **options):
        shown.append(content)
        return SimpleNamespace(update=lambda content, raw: shown.append(content))

    part = SimpleNamespace(display=show)
    kernel = SimpleNamespace(kernel=1)
    monkeypatch.setitem(sys.modules, "IPython.display", part)
    monkeypatch.setitem(
        sys.modules, "IPython", SimpleNamespace(display=part, get_ipython=lambda: kernel)
    )
    return shown


def test_a_notebook_shows_bars_that_grow(notebook):
    with display(True) as bars:
        for done in (1, 3):
            stage = StageView(name="<map>", done=done, running=3 - done)
            bars.update(JobView(name="job", owner="", state=JobState.ACTIVE, stages=(stage,)))
    first, second = (content["text/html"] for content in notebook)
    assert "job: running" in first
    assert "&lt;map&gt;" in first
    assert "value=1 max=3></progress></td><td>1/3, 2 running" in first
    assert "value=3 max=3></progress></td><td>3/3<" in second
    assert "job: active" == notebook[0]["text/plain"]


def test_lines_show_sampling_and_a_stage_that_runs_again(capsys):
    again = (StageView(name="map", running=2, done=5), StageView(name="reduce", pending=3, done=1))
    with display("nocolor") as lines:
        for more in ({"sampling": (StageView(name="sample", running=4),)}, {"stages": again}):
            lines.update(JobView(name="job", owner="", state=JobState.ACTIVE, **more))
    _, first, second = capsys.readouterr().err.splitlines()
    assert first.startswith("Status: [sample] 0 pending, 0 waiting, 4 running")
    assert "; waits for [map] 0 pending, 0 waiting, 2 running" in second


@pytest.mark.parametrize(
    ("outcome", "word"), [(Outcome.KILLED, "killed"), (Outcome.FAILED, "failed")]
)
def test_lines_on_a_terminal_name_the_state_as_the_pages_do(outcome, word, monkeypatch, capsys):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with display("nocolor") as lines:
        lines.update(JobView(name="job", owner="", state=JobState.DEAD, outcome=outcome))
    assert f"job\nStatus: {word}\n" == capsys.readouterr().err


def test_bars_are_drawn_on_the_guarded_terminal_of_a_command(monkeypatch):
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    monkeypatch.setattr(sys, "stderr", EscapingStream(terminal))
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    with display(True) as bars:
        bars.update(JobView(name="job", owner="", state=JobState.ACTIVE, items=7))
    assert "0/7" in terminal.getvalue()
    assert "\x1b[" in terminal.getvalue()
    assert r"\x1b" not in terminal.getvalue()


def test_the_time_left_follows_from_the_rate_since_the_job_began_to_run(notebook, monkeypatch):
    running = (AttemptView(stage="map", task=0, attempt=0, node="ada"),)
    with display(True) as bars:
        for now, done, attempts in (
            (0, 0, ()),
            (900, 0, ()),
            (910, 0, running),
            (1500, 20, running),
        ):
            monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda now=now: now))
            items = {"items": 100, "items_done": done, "items_failed": done // 10}
            bars.update(
                JobView(name="j", owner="", state=JobState.ACTIVE, attempts=attempts, **items)
            )
    assert "<td>0/100</td>" in notebook[-2]["text/html"]
    assert "<td>20/100, 2 failed, 2.0/min, 40 min 0 s left</td>" in notebook[-1]["text/html"]
