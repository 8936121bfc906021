"""`simulate program` passes six correct programs, and finds the mistakes in six others."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

PROGRAMS = Path(__file__).parent / "programs"
NIGHTS = {"nights": 2, "since": datetime(2026, 3, 1, tzinfo=UTC)}

CORRECT = {
    "three_jobs": ({}, {"tag://large": 10, "tag://totals": 2, "{shared}/by_shop": 12}),
    "replace_night": (NIGHTS, {"tag://loaded": 12}),
    "append_night": (NIGHTS, {"tag://loaded": 12}),
    "insert_once": ({}, {"{shared}/audit.db:log": 1}),
    "count_fields": ({}, {"{shared}/counts.csv": 42}),
    "stamp_batch": ({"ignore_columns": ["batch"]}, {"tag://loaded": 12}),
}
MISTAKEN = {
    "filter_by_clock": ({}, "exited with status 1.*the restarted program differs"),
    "own_insert": ({}, "program's node is lost.*1 doubled row.*value=6.*--peerdisco-fault program"),
    "insert_in_task": ({}, r"worker's node is lost.*insert_in_task.py:\d.*doubled row"),
    "running_total": ({**NIGHTS, "hold": False}, "the run fails.*columns that differ: amount"),
    "random_ids": ({}, "columns that differ: id\n.*two runs without faults already differ"),
    "early_watermark": (NIGHTS, 'the run fails after "change the tag orders".*6 lost rows'),
}


@pytest.fixture
def simulate(simulate_program):
    pytest.importorskip("duckdb")
    return lambda name, **options: simulate_program(
        PROGRAMS / f"{name}.py", ["{shared}"], setup=PROGRAMS / "create_orders.py", **options
    )


@pytest.mark.parametrize("name", CORRECT)
def test_a_correct_program_passes(simulate, name):
    options, tables = CORRECT[name]
    report = simulate(name, **options)
    assert tables == report.tables
    assert ("needs a person" if name == "append_night" else "same") == report.verdict
    struck = {trial.fault.partition(":")[0] for trial in report.trials if trial.strikes}
    assert {"worker", "coordinator", "program", "all"} == struck - {"night"}
    assert ("nights" in options) == ("night" in struck)


@pytest.mark.parametrize("name", MISTAKEN)
def test_a_mistake_is_found_by_the_first_three_faults(simulate, name):
    options, finding = MISTAKEN[name]
    with pytest.raises(pytest.fail.Exception, match=f"(?s)DIFFERENT: .*{finding}"):
        simulate(name, max_faults=3, **options)


def test_a_failed_last_night_is_repeated_and_held_if_it_would_erase_rows(simulate):
    report = simulate("consume_orders", max_faults=2, **NIGHTS | {"nights": 1})
    assert "needs a person" == report.verdict
    assert "would have removed loaded rows from" in report.trials[-1].message
