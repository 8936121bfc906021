"""What a process forgets between two queries."""

import sys
import warnings

import pytest

from peerdisco.dataset.execution import session as sessions
from peerdisco.program.per_process import Objects
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.process import sharing
from peerdisco.worker.process.usage import usage

pytestmark = pytest.mark.ci

SPILLING = "SELECT count(*) FROM (SELECT DISTINCT md5(range::text) FROM range(1000000))"


@pytest.fixture
def begin_job(monkeypatch, tmp_path):
    """Opens the session of a job that has its own directory."""
    monkeypatch.setattr(sessions, "unused_engines", [])
    monkeypatch.setattr(Objects, "current", None)

    def begin_job(name, memory_bytes=0):
        (tmp_path / name).mkdir()
        monkeypatch.setattr(RUNNING, "temporary_folder", str(tmp_path / name))
        Objects.current = Objects()
        return Objects.current.slot_for(b"session").get(sessions.Session)(memory_bytes)

    return begin_job


def setting(session, name):
    return session.engine.rows("SELECT current_setting(?)", name)[0][0]


def test_the_next_job_receives_the_engine_with_its_own_limit_and_folder(begin_job, tmp_path):
    first = begin_job("first", 300 << 20)
    sharing.reset_process()
    second = begin_job("second")
    assert first.engine is second.engine
    assert "1.0 GiB" == setting(second, "memory_limit")
    assert str(tmp_path / "second/spill") == setting(second, "temp_directory")


def test_an_engine_that_has_spilled_is_replaced(begin_job, tmp_path):
    first = begin_job("first", 240 << 20)
    first.engine.rows(SPILLING)
    assert (tmp_path / "first/spill").exists()
    sharing.reset_process()
    second = begin_job("second")
    assert str(tmp_path / "second/spill") == setting(second, "temp_directory")


@pytest.mark.usefixtures("begin_job")
def test_each_job_sees_a_repeated_warning():
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("default")
        for _ in range(2):
            warnings.warn("once for each job", stacklevel=1)
            sharing.reset_process()
    assert 2 == len(shown)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems cannot reset the peak")
@pytest.mark.usefixtures("begin_job")
def test_the_peak_is_forgotten_and_a_large_process_is_not_kept(monkeypatch):
    import resource  # Windows lacks it.

    monkeypatch.setattr(resource, "RUSAGE_CHILDREN", resource.RUSAGE_SELF)
    sharing.reset_process()
    monkeypatch.setattr(sharing, "KEPT_BYTES_MAX", usage()[1] + (50 << 20))
    held = b"x" * (100 << 20)
    assert not sharing.reset_process()
    del held
    assert sharing.reset_process()
