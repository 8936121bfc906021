"""How `simulate program` aims its faults, compares rows and reaches a verdict."""

from collections import Counter
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from peerdisco.client.errors import BadInput, BadJob
from peerdisco_sim.userjob.load import load_program
from peerdisco_sim.userprogram.command import program_command
from peerdisco_sim.userprogram.experiment import judge
from peerdisco_sim.userprogram.plan import FaultKind, Place, Step, choose_fault, plan_faults
from peerdisco_sim.userprogram.report import Report, TrialReport
from peerdisco_sim.userprogram.rows import compare_tables, to_row
from peerdisco_sim.userprogram.settings import Settings
from peerdisco_sim.userprogram.trial import Outcome

pytestmark = pytest.mark.quick

NIGHT = [("submit", ("a.py:1",)), ("written", ("a.py:1",)), ("written", ("a.py:2",)), ("end", ())]
STEPS = [Step(n + 1, Place(1 + n // 4, *NIGHT[n % 4]), "load") for n in range(8)]


def table(*records):
    return {"t": Counter(map(to_row, records))}


@pytest.mark.parametrize("seed", range(3))
def test_every_write_is_followed_by_a_restart_and_by_a_failed_night(seed):
    faults = plan_faults(STEPS, nights=2, seed=seed)
    kinds = Counter(fault.kind for fault in faults)
    assert {"program": 3, "night": 3, "worker": 1, "coordinator": 1, "all": 1} == kinds
    assert {2, 3, 4} == {fault.step.number for fault in faults if fault.kind == "night"}
    assert faults == [choose_fault(STEPS, fault.kind, fault.step.number) for fault in faults]


def test_the_program_is_also_lost_at_a_job_that_writes_no_table():
    faults = plan_faults([STEPS[0], STEPS[3]], nights=0, seed=1)
    assert choose_fault(STEPS, FaultKind.PROGRAM, 1) in faults


def test_a_fault_at_an_unsuitable_step_lists_the_choices():
    with pytest.raises(BadInput, match="worker:5"):
        choose_fault(STEPS, FaultKind.WORKER, 2)


def test_rows_are_lost_doubled_or_unexpected():
    [difference] = compare_tables(table(1, 2, 3), table(4, 3, 2, 2))
    found = [difference.lost, difference.doubled, difference.unexpected]
    assert [["value=1"], ["value=2"], ["value=4"]] == [rows.examples for rows in found]


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        ([0.1 + 0.2, 7.0], [7.0, 0.3], True),
        ([float("nan")], [float("nan")], True),
        ([0.3], [0.3, 0.1 + 0.2], False),
        ([1e9], [1e9 + 0.01], False),
        ([10**18], [10**18 + 1], False),
        ([None], ["None"], False),
        ([None, None, 3], [3, None, None], True),
        ([{"a": []}], [{"a": None}], False),
        ([{"a": 1}], [{"a": 1, "b": 1}], False),
        ([{"a": {"b": 1, "c": 2}}], [{"a": {"c": 2, "b": 1}}], True),
        ([("a", 1.0), ("b", 2.0)], [("a", 2.0), ("b", 1.0)], False),
    ],
)
def test_only_order_and_rounding_errors_are_tolerated(old, new, is_same):
    assert is_same == (not compare_tables(table(*old), table(*new)))


def test_a_column_in_the_value_of_a_pair_can_be_ignored():
    first, later, wrong = (
        to_row(("a", {"total": total, "at": at}), ["at"]) for total, at in ((1, 1), (1, 2), (2, 2))
    )
    assert first == later != wrong


SAME = Outcome(after=table(1), strikes=["killed n1"])
HELD = Outcome(hold="it has appended", strikes=["failed night 1"])


@pytest.mark.parametrize(
    ("outcomes", "verdict"),
    [
        ([SAME], "same"),
        ([SAME, HELD], "needs a person"),
        ([], "inconclusive"),
        ([HELD], "inconclusive"),
        ([SAME, Outcome(after=table(1))], "inconclusive"),
        ([SAME, Outcome(after=table(1), strikes=["killed n1"], failure="status 1")], "different"),
    ],
)
def test_a_pass_needs_faults_that_struck_and_tables_that_were_compared(outcomes, verdict):
    report = Report(trials=[TrialReport(description="without faults")])
    for outcome in outcomes:
        report.trials.append(TrialReport(description="a fault", fault="program:1"))
        judge(report.trials[-1], outcome, Outcome(after=table(1)))
    assert verdict == report.verdict


def test_nights_end_at_local_midnight_when_the_clocks_change():
    now = datetime(2026, 3, 30, 12, tzinfo=UTC)
    nights = Settings(program=__file__, nights=2, timezone="Europe/Oslo", now=now).list_intervals()
    assert ["2026-03-29 00:00:00+01:00", "2026-03-30 00:00:00+02:00"] == [
        str(end) for _, end in nights
    ]


def test_nothing_runs_without_consent():
    result = CliRunner().invoke(program_command, [__file__, "--nights", "2", "--max-faults", "3"])
    assert 2 == result.exit_code
    assert "up to 10 times" in result.output
    assert "Pass --yes" in result.output


def test_the_command_that_repeats_a_fault_contains_no_password(monkeypatch):
    monkeypatch.setattr(
        "peerdisco_sim.userprogram.experiment.try_program",
        lambda settings, replay, show: Report(notes=[replay("all:1")]),
    )
    variables = ["--env", "SHOP=postgresql://me:hunter2@/shop", "--env", "DAYS=2"]
    result = CliRunner().invoke(program_command, [__file__, "-y", *variables])
    assert "--env SHOP --env DAYS=2" in result.output


def test_simulate_job_points_to_simulate_program(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "whole_program.py").write_text("def main(): pass")
    for source in (tmp_path / "whole_program.py", object()):
        with pytest.raises(BadJob, match="peerdisco simulate program"):
            load_program(source)
