"""Reading, forgetting and moving remembered results."""

import argparse
import enum
import os
import subprocess
import sys

import pytest

import peerdisco as pd


@pytest.fixture
def options(request, cluster):
    return {"remember": request.node.originalname, "peer": cluster}


@pytest.mark.ci
def test_values_belong_to_the_current_classes(options):
    def run_cell():
        class Mood(enum.Enum):
            GOOD = 1

        def label(_):
            return [Mood.GOOD]

        assert [[Mood.GOOD]] == list(pd.map(label, ["a"], **options))
        rows = pd.from_items(["a"], peer=options["peer"]).map(label, remember=options["remember"])
        assert [True] == list(rows.map(lambda moods: moods[0] is Mood.GOOD).collect())
        return Mood

    assert run_cell() is not run_cell()


def calls_for(items, options):
    results = pd.map(abs, items, **options)
    assert [abs(item) for item in items] == list(results)
    results.job.result()
    return results.job.status().calls[0].made


def test_only_forgotten_results_are_asked_again(options, cluster):
    remembered = pd.Remembered(options["remember"], cluster)
    with pytest.raises(pd.BadInput, match="no remembered results"):
        remembered.forget(max)
    assert 20 == calls_for(range(-10, 10), options)
    with pytest.raises(ZeroDivisionError):
        remembered.forget(lambda _, result: 1 / result)
    assert 3 == remembered.forget(lambda argument, result: argument == -1 or result == 5)
    assert 3 == calls_for(range(-10, 10), options)


def test_forgetting_objects_that_could_run_code_needs_trust(options, cluster):
    def parser_for(name):
        return argparse.ArgumentParser(name)

    rows = pd.from_items(["a"], peer=options["peer"]).map(parser_for, remember=options["remember"])
    assert ["a"] == list(rows.map(lambda parser: parser.prog).collect())
    with pytest.raises(ValueError, match=r"Remembered\(\.\.\., trusted=True\)"):
        pd.Remembered(options["remember"], cluster).forget(lambda *_: True)
    assert 1 == pd.Remembered(options["remember"], cluster, trusted=True).forget(lambda *_: True)


@pytest.mark.ci
def test_results_move_from_the_embedded_node(options, cluster, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    name = options["remember"]
    program = (
        f"import peerdisco as pd; list(pd.map(abs, range(9), remember={name!r}))\n"
        f"assert 1 == pd.Remembered({name!r}).forget(lambda argument, _: argument == 8)"
    )
    variables = os.environ | {"PEERDISCO": ":embedded:"}
    subprocess.run([sys.executable, "-c", program], env=variables, check=True)
    assert 1 == calls_for([0], options)
    assert ".upload()" in capsys.readouterr().err
    assert 7 == pd.Remembered(name, cluster).upload()
    cluster.delete_tag(name)
    assert 8 == pd.Remembered(name, cluster).upload()
    assert 1 == calls_for(range(9), options)


def test_read_shows_results_of_any_type(options, cluster):
    class Answer:
        def __init__(self):
            self.score = 1

    list(pd.map(lambda n: [3, "N/A", Answer(), 1j, (1, "a")][n], range(5), **options))
    rows = pd.read(f"tag://{options['remember']}", peer=cluster)
    shown = [row["result"] for row in rows.sort("argument").collect()]
    assert [3, "N/A", {"score": 1}, "1j", [1, "a"]] == shown
    assert 5 == len(rows.take(5))
    assert "Answer" in list(rows.map(lambda row: type(row["result"]).__name__).collect())
