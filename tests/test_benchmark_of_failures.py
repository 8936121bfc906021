"""The arithmetic of `benchmarks/failures.py`, and the guard that keeps Ray off the network."""

import os
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest

BENCHMARKS = Path(__file__).parent.parent / "benchmarks"


@pytest.fixture
def load(monkeypatch):
    monkeypatch.syspath_prepend(BENCHMARKS)
    return import_module


@pytest.mark.parametrize(
    ("faults", "expected_s"),
    [
        ([], 3 * 6),
        ([(0, "lose", "worker")], 3 * 9),
        # The lost machine finishes four tasks, so four slots need eight seconds for the other 32.
        ([(2.5, "lose", "worker")], 8 + 9 + 9),
        ([(6, "lose", "first"), (6, "lose", "second")], 6 + 18 + 18),
        ([(6, "split", "first")], 6 + 9 + 9),
        # Only the half second of the two running tasks is lost.
        ([(2.5, "replace", "worker")], 18.5),
        ([(2.5, "power", number) for number in "012"], 18 + 0.5 + 5),
        ([(18, "lose", "worker")], 18),
    ],
)
def test_the_ideal_schedule_loses_only_running_tasks(load, faults, expected_s):
    rows = load("failures_parts.rows")
    assert expected_s == rows.compute_ideal_s([rows.Fault(*fault) for fault in faults])


def test_faults_depend_on_the_seed_and_strike_while_the_program_runs(load):
    rows = load("failures_parts.rows")
    plans = [rows.plan_faults("random", 1, number) for number in range(40)]
    assert plans == [rows.plan_faults("random", 1, number) for number in range(40)]
    assert plans[0] != rows.plan_faults("random", 2, 0)
    assert {"0", "1", "2"} == {fault.target for [fault] in plans}
    plans += [rows.plan_faults(row, 1, 0) for row in rows.ROWS if row != "none"]
    assert all(0 < plan[0].at < rows.compute_ideal_s([]) + rows.APPEND_S for plan in plans)


@pytest.mark.parametrize("program", range(3))
def test_the_worker_role_is_on_a_node_without_another_role(load, program):
    roles = load("failures_parts.rows").assign_roles(program)
    assert roles["worker"] != program
    assert {0, 1, 2} == {roles["first"], roles["second"], roles["worker"]}


def test_judge_classifies_exact_duplicate_wrong_and_missing_rows(load):
    judge = load("failures_parts.results").judge
    rows = load("failures_parts.programs.program").compute_expected_rows()
    assert ("exact", 0) == judge(rows[::-1], rows)
    assert ("duplicates", len(rows)) == judge(rows + rows, rows)
    assert ("wrong", 0) == judge(rows[1:], rows)
    assert ("wrong", 1) == judge([*rows, rows[0], "other"], rows)
    assert ("unreadable", 0) == judge([], rows)
    assert ("unfinished", 0) == judge(None, rows)


def make_results(results, runs):
    return [
        results.Result(results.Case(system, row, 1, number), verdict, lost_s, 0, 0, 0, 0.5)
        for number, (system, row, verdict, lost_s) in enumerate(runs)
    ]


def test_summary_figures_compare_only_exact_runs_in_cases_that_peerdisco_survives(load):
    results = load("failures_parts.results")
    runs = [
        ("peerdisco", "random", "exact", 4),
        ("peerdisco", "random", "duplicates", 7),
        ("peerdisco", "random", "unfinished", None),
        *[("peerdisco", "worker", "exact", lost_s) for lost_s in (5, 6, 30)],
        ("ray", "worker", "exact", 4),
        ("dask", "worker", "exact", 9),
        ("spark", "worker", "duplicates", 1),
        ("peerdisco", "first", "exact", 50),
        ("dask", "first", "unfinished", None),
        *[("peerdisco", "none", "exact", lost_s) for lost_s in (1, 1.5, 3)],
        ("peerdisco", "power", "unfinished", None),
        ("ray", "power", "exact", 1),
        ("peerdisco", "two", "exact", 40),
        ("ray", "two", "exact", 1),
    ]
    measured = make_results(results, runs)
    keys = {"random_runs": 3, "wrong_runs": 2, "no_fault_s": 1.5, "lost_s": 7, "behind_peer_s": 2}
    assert keys == results.compute_keys(measured)
    assert dict.fromkeys(keys) | {"random_runs": 0} == results.compute_keys([])
    table = results.format_table(measured, {"peerdisco": (), "spark": ("ZooKeeper",)})
    assert "| A worker | peerdisco | 3 of 3 | 6.0 (5.0 to 30.0) |" in table
    assert "| A worker | spark | 0 of 1, 1 duplicates |  |" in table


def test_saved_runs_are_found_again_by_their_case(load, tmp_path):
    results, failures = load("failures_parts.results"), load("failures")
    [result] = make_results(results, [("peerdisco", "two", "unfinished", None)])
    results.save(tmp_path / "runs", result)
    options = SimpleNamespace(only=["table"], rows=["two"], rounds=1, seed=1)
    [case] = failures.list_cases(options, ["peerdisco"])
    assert {case: result} == results.load(tmp_path / "runs", seed=1)
    assert {} == results.load(tmp_path / "runs", seed=2)


def test_rays_probes_are_replaced_and_a_missing_one_stops_the_import(load, tmp_path):
    modules = {
        "_common/network_utils.py": "def node_ip_address_from_perspective(address=None): 1 / 0",
        "_common/usage/usage_lib.py": "get_cloud_from_metadata_requests = UsageReportClient = 0",
        "_private/accelerators/tpu.py": "def renamed(key): pass",
    }
    for name, text in modules.items():
        (tmp_path / "ray" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "ray" / name).write_text(text)
    (tmp_path / "ray" / "__init__.py").touch()
    program = """
from ray._common.network_utils import node_ip_address_from_perspective
from ray._common.usage.usage_lib import UsageReportClient, get_cloud_from_metadata_requests
UsageReportClient().report_usage_data("url", "data")
print(node_ip_address_from_perspective(), get_cloud_from_metadata_requests())
import ray._private.accelerators.tpu
"""
    variables = os.environ | load("common_parts.peers").build_environment("127.0.0.7", [tmp_path])
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, env=variables, timeout=60)
    assert "127.0.0.7 unknown\n" == done.stdout
    assert "has no _get_tpu_metadata" in done.stderr
