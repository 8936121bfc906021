"""What a newcomer is told about the place where items run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

import peerdisco
from peerdisco.cli.job import job as job_commands
from peerdisco.client.errors import JobError, NotFound
from peerdisco.spec.reports import run_logs
from peerdisco.worker.process.shell import Shell
from peerdisco_common.addresses import format_address
from peerdisco_common.urls import blob_id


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


def read_all(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_text() for path in files}


WRITTEN = {"out/a.txt": "x", "out/b.txt": "x"}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("apply", "options"), [(in_map, {}), (in_map, {"concurrency": 2}), (in_dataset, {})]
)
def test_left_files_are_kept_unless_they_are_scratch(cluster, capsys, tmp_path, apply, options):
    options = {"peer": cluster, **options}
    assert [1, 1] == apply(write, **options)
    (line,) = capsys.readouterr().err.splitlines()
    job = peerdisco.Job(line.partition("peerdisco job files ")[2], cluster)
    assert read_all(job.fetch_files(tmp_path)) == WRITTEN
    assert [1, 1] == apply(write, scratch_files=True, **options)
    assert [1, 1] == apply(peerdisco.per_process(Model), **options)
    assert not capsys.readouterr().err


@pytest.mark.ci
def test_an_executor_fetches_its_files_before_its_job_is_deleted(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with peerdisco.Executor(peer=cluster, initializer=write, initargs=["model"]) as executor:
        assert [1, 1] == list(executor.map(write, ["a.txt", "b.txt"]))
    (folder,) = tmp_path.iterdir()
    assert read_all(folder) == WRITTEN


@pytest.mark.ci("map", "dataset")
@pytest.mark.parametrize(
    "program",
    [
        "list(peerdisco.map(write, NAMES))",
        "next(iter(peerdisco.map(lambda n: write(n) if n else time.sleep(600), [*NAMES, ''])))",
        "results = peerdisco.map(write, NAMES)\nwhile not results.done(): time.sleep(0.1)",
        "peerdisco.from_items(NAMES).map(write).count()",
        "peerdisco.from_items(NAMES).map(write).take(1)",
        "peerdisco.from_items(NAMES).map(write).count(runner='inline')",
        "peerdisco.from_items(NAMES).map(write).write('tag://t', mode='upsert', key='value')",
    ],
    ids=["map", "unfinished", "done", "dataset", "take", "inline", "upsert"],
)
def test_without_a_cluster_the_files_outlive_the_program(tmp_path, program):
    pytest.importorskip("duckdb")
    start = "import pathlib, time, peerdisco\nNAMES = ['a.txt']\n"
    start += "write = lambda name: pathlib.Path(name).write_text('x')\n"
    command = [sys.executable, "-c", start + program]
    variables = os.environ | {"PEERDISCO": ":embedded:"}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, check=True)
    (file,) = tmp_path.glob("*/a.txt")
    assert file.read_text() == "x"
    assert str(file.parent).encode() in done.stderr


@pytest.mark.ci
def test_a_log_is_stored_once_and_no_version_of_a_file_is_lost(cluster, tmp_path):
    def log(number):
        with open("log", "a") as file:
            file.write(f"{number}\n" * 1000)

    with_own_process = {"peer": cluster, "isolated": True}
    for options in ({"peer": cluster, "max_cores": 1, "timeout": 60}, with_own_process):
        results = peerdisco.map(log, range(6), **options)
        list(results)
        texts = read_all(results.job.fetch_files(tmp_path)).values()
        assert sorted("".join(texts).split()) == sorted("012345" * 1000)


def test_a_cached_task_keeps_its_files(cluster, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for _ in range(2):
        in_dataset(write, peer=cluster, cache=True)
        job = peerdisco.Job(capsys.readouterr().err.split()[-1], cluster)
    assert any(stage.reused for stage in job.status().stages)
    peer = format_address(cluster.session.addresses[0])
    fetched = CliRunner().invoke(job_commands, ["files", job.name], env={"PEERDISCO": peer})
    assert read_all(Path(fetched.stdout.strip())) == WRITTEN


@pytest.mark.ci
def test_a_read_only_token_cannot_fetch_files(cluster, tmp_path):
    results = peerdisco.map(write, ["a.txt"], peer=cluster)
    list(results)
    viewer = peerdisco.connect(cluster.tokens.create(read_only=True).client)
    assert peerdisco.Job(results.name, viewer).fetch_files(tmp_path) is None
    ((_, url),) = results.job.status().files
    with pytest.raises(peerdisco.Refused, match="read-only"):
        viewer.open_blob(blob_id(url)).read()


@pytest.mark.ci
def test_a_file_with_a_secret_is_not_kept(cluster, tmp_path, capsys):
    def leak(name):
        Path("key.txt").write_text(os.environ["LEFT_KEY"])
        return write(name)

    cluster.secrets.set("LEFT_KEY", "correct-horse-battery")
    results = peerdisco.map(leak, ["a.txt", "b.txt"], peer=cluster, secrets=["LEFT_KEY"])
    list(results)
    assert read_all(results.job.fetch_files(tmp_path)) == WRITTEN
    assert "because they contain a secret: key.txt" in capsys.readouterr().err


@pytest.mark.ci
def test_a_task_fails_if_its_files_exceed_the_limit(cluster):
    def fill(name):
        with open(name, "w") as file:
            file.truncate(run_logs.FILES_BYTES_MAX + 1)

    with pytest.raises(Exception, match=r"exceed the limit .* lost: [ab].txt.*scratch_files=True"):
        in_map(fill, peer=cluster)


def test_a_job_fails_if_its_tasks_together_exceed_the_limit(cluster):
    def scatter(name):
        for number in range(run_logs.FILES_MAX // 2 + 1):
            Path(f"{name}{number}").touch()

    results = peerdisco.map(scatter, "ab", peer=cluster, isolated=True)
    with pytest.raises(JobError, match=r"exceed the limit .*scratch_files=True"):
        results.job.wait()


@pytest.mark.ci
def test_a_call_that_fails_before_its_cleanup_reports_its_own_error(cluster):
    with pytest.raises(ZeroDivisionError):
        in_map(lambda name: write(name) / 0, peer=cluster)


@pytest.mark.ci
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


@pytest.mark.ci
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
