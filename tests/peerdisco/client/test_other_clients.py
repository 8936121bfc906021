"""Clients with another version of Python, or with the habits of Windows."""

import os
import pickle
import queue
from concurrent.futures import Future
from pathlib import PureWindowsPath
from types import SimpleNamespace

import pytest

import peerdisco
from peerdisco import jobpack
from peerdisco.client import waiting
from peerdisco.client.jobs.planning import JobPlan
from peerdisco.client.packages import submitting
from peerdisco.client.packages.submitting import Packages
from peerdisco.client.storage import downloading
from peerdisco.errors import ConfigurationError
from peerdisco.program.portable import is_portable
from peerdisco.program.windows import load_client_path
from peerdisco_common.urls import file_path


@pytest.fixture
def configure(tmp_path, monkeypatch):
    monkeypatch.setenv("PEERDISCO_CONFIG", str(file := tmp_path / "config.toml"))
    return file.write_text


def test_a_query_runs_with_the_python_of_the_nodes(cluster, monkeypatch):
    pytest.importorskip("duckdb")
    nodes_python = jobpack.PYTHON
    monkeypatch.setattr(jobpack, "PYTHON", "3.10")
    numbers = peerdisco.from_items([{"k": 1}, {"k": 2}], peer=cluster)
    result = numbers.group_by().agg(n="sum(k)").collect()
    assert [{"n": 3}] == list(result)
    spec = jobpack.parse(cluster.job_pack(result.jobs[0].name), python=None).spec
    assert (nodes_python, None) == (spec.python, spec.environment)


class FakeCluster:
    """Reports the Python of the node that responds, and those of the nodes with slots."""

    ends_with_us = False

    def __init__(self, python, *pythons):
        self.facts = SimpleNamespace(python=python, pythons=pythons, platforms=())

    def status(self):
        return self


@pytest.fixture
def choose_python(monkeypatch):
    monkeypatch.setattr(submitting, "_is_query", lambda _: True)

    def choose(cluster, **functions):
        return Packages(cluster, {}, JobPlan((), {}, functions, splits=False)).python

    return choose


@pytest.mark.quick
def test_a_query_that_sends_modules_keeps_the_python_of_its_program(choose_python):
    cluster = FakeCluster("3.99", "3.99")
    assert "3.99" == choose_python(cluster)
    assert choose_python(cluster, required_modules=["own"]) == jobpack.PYTHON


@pytest.mark.quick
def test_a_query_does_not_take_the_python_of_a_node_without_slots(choose_python):
    assert "3.99" == choose_python(FakeCluster("3.98", "3.99"))
    assert "3.99" == choose_python(FakeCluster(jobpack.PYTHON, "3.99"))
    assert "3.98" == choose_python(FakeCluster("3.98"))


@pytest.mark.quick
def test_only_data_and_stable_names_are_portable():
    class Own:
        pass

    assert is_portable([{"a": (1, None)}, type(None), peerdisco.util.kvgroup, str.upper])
    for value in (lambda: 1, Own(), Own, os, pytest.approx, PureWindowsPath("a"), queue.Queue()):
        assert not is_portable([value]), value


@pytest.mark.ci
def test_the_configuration_sets_the_default_of_packages(cluster, configure, monkeypatch):
    configure("")
    assert not Packages(cluster, {}).are_asked_for
    configure('packages = "same"')
    assert Packages(cluster, {}).follows_imports
    monkeypatch.setenv("PEERDISCO_PACKAGES", "")
    assert not Packages(cluster, {}).are_asked_for


@pytest.mark.ci
def test_a_query_ignores_the_default_of_packages(cluster, configure):
    pytest.importorskip("duckdb")
    configure('packages = "same"')
    job = peerdisco.query("select 1 as k", peer=cluster).collect().jobs[0]
    assert jobpack.parse(cluster.job_pack(job.name)).spec.environment is None


@pytest.mark.ci
def test_an_invalid_default_for_packages_is_refused(cluster, configure):
    configure('packages = "numpy"')
    with pytest.raises(ConfigurationError, match=r'config\.toml: packages must be "same"'):
        Packages(cluster, {})


@pytest.mark.quick
def test_a_path_with_a_drive_has_a_name_but_cannot_be_used_on_a_node():
    path = pickle.loads(pickle.dumps(load_client_path(r"C:\data\a.txt")))
    assert ("a.txt", r"C:\data\b") == (path.name, str(path.parent / "b"))
    for use in (path.read_text, (path.parent / "out").mkdir, lambda: os.makedirs(path)):
        with pytest.raises(OSError, match="the nodes cannot see it"):
            use()


@pytest.mark.quick
def test_a_file_url_has_a_drive_only_on_windows(monkeypatch):
    assert "/C:/a b" == file_path("file:///C:/a%20b")
    with monkeypatch.context() as patch:
        patch.setattr(os, "sep", "\\")
        path = file_path("file:///C:/a%20b\\c")
    assert "C:/a b/c" == path


@pytest.mark.ci
def test_downloads_get_names_that_windows_can_store(ddfs, tmp_path, monkeypatch):
    monkeypatch.setattr(downloading, "is_windows", lambda: True)
    (source := tmp_path / "source").write_text("x")
    ddfs.push("names", [(source, name) for name in ("C:/x", "nul.txt", "dot.", "A", "a", "null")])
    with pytest.warns(UserWarning, match="is written as"):
        paths = ddfs.download("names", tmp_path)
    names = [str(path.relative_to(tmp_path)) for path in paths]
    assert ["C_/x", "_nul.txt", "dot_", "A", "a~2", "null"] == names


@pytest.mark.quick
def test_files_that_windows_would_take_for_one_are_refused(monkeypatch):
    downloading.check_local_names(["d/A", "d/a", "d/nul"])
    monkeypatch.setattr(downloading, "is_windows", lambda: True)
    downloading.check_local_names(["d/A", "d/A", "e/a"])
    with pytest.raises(OSError, match="d/a would overwrite d/A"):
        downloading.check_local_names(["d/A", "d/a"])
    with pytest.raises(OSError, match="cannot store a file named d/nul"):
        downloading.check_local_names(["d/nul"])


@pytest.mark.quick
def test_a_sliced_wait_keeps_its_timeout_and_the_error_of_its_future(monkeypatch):
    monkeypatch.setattr(waiting, "SLICE_S", 0.001)
    assert 0.001 == next(waiting.slice_timeout())
    with pytest.raises(queue.Empty):
        waiting.take_next(queue.SimpleQueue(), 0.005)
    with pytest.raises(TimeoutError):
        waiting.wait_until_done(future := Future(), 0.005)
    future.set_exception(TimeoutError("its own"))
    with pytest.raises(TimeoutError, match="its own"):
        waiting.wait_for_result(future)
