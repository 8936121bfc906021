"""What a newcomer is told about the place where items run."""

import os
from pathlib import Path

import pytest

import peerdisco
from peerdisco.client.errors import NotFound
from peerdisco.spec.reports.warning_texts import FILES_LEFT
from peerdisco.worker.process.shell import Shell

pytestmark = pytest.mark.ci


def write(name):
    os.makedirs("out", exist_ok=True)
    return Path("out", name).write_text("x")


def read(name):
    return Path(name).read_text()


def in_map(function, **options):
    return list(peerdisco.map(function, ["a.txt", "b.txt"], **options))


def in_dataset(function, **options):
    pytest.importorskip("duckdb")
    return list(peerdisco.from_items(["a.txt", "b.txt"]).map(function).collect(**options))


class Model:
    def __init__(self):
        write("weights")

    def __call__(self, name):
        return len(read("out/weights"))


@pytest.mark.parametrize(
    ("apply", "options"),
    [
        (in_map, {}),
        (in_map, {"concurrency": 2}),
        (in_dataset, {}),
        (in_dataset, {"runner": "inline"}),
    ],
)
def test_left_files_fail_the_job_unless_they_are_scratch(cluster, capsys, apply, options):
    options = {"peer": cluster, **options}
    with pytest.raises(Exception, match=r"such as 'out/[ab].txt'.*scratch_files=True"):
        apply(write, **options)
    assert [1, 1] == apply(write, scratch_files=True, **options)
    assert [1, 1] == apply(peerdisco.per_process(Model), **options)
    assert FILES_LEFT not in capsys.readouterr().err


def test_a_call_that_fails_before_its_cleanup_reports_its_own_error(cluster):
    with pytest.raises(ZeroDivisionError):
        in_map(lambda name: write(name) / 0, peer=cluster)


def test_an_executor_warns_before_the_result(cluster, capsys):
    with peerdisco.Executor(peer=cluster) as executor:
        executor.submit(write, "a.txt").result()
        assert "'out/a.txt'" in capsys.readouterr().err


def test_scratch_and_required_files_give_no_warning(cluster, capsys):
    def tidy(name):
        write(name)
        os.remove(f"out/{name}")
        return read("lib/given")

    files = {"lib/given": b"text"}
    assert ["text"] == list(peerdisco.map(tidy, "a", peer=cluster, required_files=files))
    shell = Shell(directory=None, variables={}, inherits=False, output_bytes_max=100)
    assert 0 == peerdisco.map(shell, [b"touch a"], peer=cluster)[0]["exit_code"]
    assert "" == capsys.readouterr().err


@pytest.mark.quick
def test_a_missing_file_is_explained(cluster):
    with pytest.raises(FileNotFoundError) as raised:
        peerdisco.map(read, ["data.txt"], peer=cluster)[0]
    assert "lib/NAME" in raised.value.__notes__[0]
    with pytest.raises(FileNotFoundError) as raised:
        peerdisco.map(peerdisco.per_process(read, "model"), [1], peer=cluster)[0]
    assert "lib/NAME" in raised.value.__notes__[0]


def test_a_purged_map_has_no_results(cluster):
    results = peerdisco.map(abs, [1, -2], peer=cluster)
    assert [1, 2] == list(results) == results[:]
    results.purge()
    for reading in (list, lambda one: one[1], lambda one: list(one.finished())):
        with pytest.raises(NotFound, match="purged"):
            reading(results)


@pytest.mark.quick
def test_common_api_mistakes_get_hints():
    class Model:
        def __call__(self, item):
            return item

    with pytest.raises(TypeError, match=r"peerdisco\.map\(\), in lower case"):
        peerdisco.Map(abs, [1])
    with pytest.raises(AttributeError, match=r"__call__ use self\.predict"):
        _ = peerdisco.per_process(Model).predict
    with pytest.raises(TypeError, match=r"needs the class.*per_process\(Model, \.\.\.\)"):
        peerdisco.per_process(Model())
