"""Warnings, printed lines and failures of calls reach the program and the lists of jobs."""

import io
import sys
import time
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

import peerdisco as package
from peerdisco import Executor, Map
from peerdisco.client.items import echo
from peerdisco.client.jobs.plain_names import ask_for_full_name


class Terminal(io.StringIO):
    def isatty(self):
        return True


def by_map(function, items, **options):
    return list(package.map(function, items, show=False, **options))


def by_executor(function, items, **options):
    with Executor(**options) as executor:
        return list(executor.map(function, items))


def by_joblib(function, items, **options):
    joblib = pytest.importorskip("joblib")
    pytest.importorskip("peerdisco.joblib")
    with joblib.parallel_config(backend="peerdisco", **options):
        return joblib.Parallel()(joblib.delayed(function)(one) for one in items)


@pytest.mark.quick("by_map")
@pytest.mark.parametrize("run", [by_map, by_executor, by_joblib])
def test_warnings_are_shown_once_and_lines_as_text(cluster, capsys, run):
    name = run.__name__

    def fit(number):
        warnings.warn(f"{name} has not\nconverged\x1b[2J", RuntimeWarning, stacklevel=1)
        warnings.warn(f"{name} is boring", stacklevel=1)
        print(f"\x1b[31mfit {number}\x1b[0m\x1b]0;title\x07")
        return number

    with warnings.catch_warnings(record=True, action="error") as shown:
        warnings.filterwarnings("ignore", ".* is boring")
        assert [0, 1, 2] == run(fit, range(3), peer=cluster, show_output=True)
        assert [3] == run(fit, [3], peer=cluster)  # no terminal
    expected = [(RuntimeWarning, f"{name} has not\nconverged\\x1b[2J")]
    assert expected == [(one.category, str(one.message)) for one in shown]
    out, err = capsys.readouterr()
    assert "" == out
    assert [f"fit {one}\\x1b]0;title\\x07" for one in range(3)] == sorted(err.splitlines())


def test_a_terminal_gets_lines_while_a_call_runs_and_before_its_result(
    cluster, monkeypatch, until, tmp_path
):
    def wait(gate):
        print("begun")
        while not gate.exists():
            time.sleep(0.02)
        print("ended", end="", file=sys.stderr)

    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    with Executor(peer=cluster) as executor:
        future = executor.submit(wait, tmp_path / "go")
        try:
            until(lambda: terminal.getvalue() == "begun\n", "the line of a call that runs")
        finally:
            (tmp_path / "go").touch()
        future.result()
        assert "begun\nended\n" == terminal.getvalue()
    by_map(print, ["unwanted"], peer=cluster, show_output=False)
    assert "unwanted" not in terminal.getvalue()


@pytest.mark.ci
def test_echoed_lines_are_limited_and_omissions_are_reported(cluster, monkeypatch):
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    monkeypatch.setattr(echo, "LINES_MAX", 5)
    results = package.map(print, ["line\n" * 90] * 3, peer=cluster, show=False)
    results.job.result(show=False)
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(list, [results, results]))
    first, *lines, last = terminal.getvalue().splitlines()
    assert "omitted" in first
    assert 4 == len(lines)
    assert "show_output=True shows further ones" in last
    list(Map(results.name, cluster, show=False, show_output=True))
    assert terminal.getvalue().count("line\n") > 90


@pytest.mark.ci
def test_distinct_warnings_from_calls_are_capped(cluster, capsys):
    def warn(number):
        for one in range(25):
            warnings.warn(f"novelty {number}.{one}", stacklevel=1)

    with warnings.catch_warnings(record=True) as shown, Executor(peer=cluster) as executor:
        for number in range(4):
            executor.submit(warn, number).result()
    assert 50 == len(shown)
    assert 1 == capsys.readouterr().err.count("too many different warnings")


@pytest.mark.parametrize(
    ("items", "is_told"),
    [(["x"] * 100 + ["1"] * 50, True), (["1"] + ["x"] * 150, False), (["x", None] * 150, False)],
)
def test_a_map_says_if_its_first_hundred_items_fail_alike(cluster, capsys, items, is_told):
    by_map(int, items, peer=cluster, return_exceptions=True)
    told = "the first 100 items have all failed in the same way: ValueError: invalid literal"
    assert int(is_told) == capsys.readouterr().err.count(told)


def test_lists_show_the_function_and_the_failures(cluster):
    def parse(text):
        return int(text)

    results = package.map(parse, ["1", "two"], peer=cluster, name="listed")
    results.job.result(show=False)
    (listed,) = cluster.jobs(prefix=results.name).jobs
    assert ("parse", "ready") == (listed.function, listed.state)
    assert f"{results.name} (parse)  ready, 1 failed" in ask_for_full_name("listed", [listed])


@pytest.mark.ci
def test_failed_shell_commands_count_in_lists(three, peerdisco):
    peer = three[0].http
    arguments = ("--name", "exits", "--scratch", "exit {}", ":::", "0", "1", "2")
    peerdisco("map", *arguments, peer=peer, code=2)
    assert "3/3 items, 2 failed" in peerdisco("job", "list", "exits", peer=peer).stdout
