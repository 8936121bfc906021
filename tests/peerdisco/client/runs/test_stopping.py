"""A program that is stopped can clean up, but can no longer change the cluster or succeed."""

from pathlib import Path

import pytest

import peerdisco
from peerdisco.node.runner import pool
from tests.peerdisco.end_to_end.conftest import wait_until

CLEANS_UP = """
    def wait_for_orders():
        print("started")
        while True:
            {work}

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        wait_for_orders()
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        time.sleep(0.3)
        peerdisco.run_interval()
        try:
            ddfs.tag("late", ["raw://x"])
        except peerdisco.PeerdiscoError:
            print("cleaned up", peerdisco.once(os.path.exists, __file__), ddfs.exists("late"))
    """


@pytest.mark.ci
def test_a_hung_program_shows_its_stack_and_cleans_up_after_a_kill(start, finish, cluster):
    run = start(CLEANS_UP.format(work="time.sleep(100)"))
    next(run.printed())
    [stack] = cluster.stacks(run.name, 0, 0)
    assert stack.text.endswith("in wait_for_orders")
    assert "launcher" not in stack.text
    run.kill()
    wait_until(lambda: "cleaned up True False" in finish(run).stdout, "the last output")
    assert finish(run).status is None


def test_a_timeout_ignores_the_exit_status(start, finish, cluster):
    started = start(CLEANS_UP.format(work="time.sleep(0.05)"), timeout=8, retries=0)
    run = finish(started)
    assert (run.stdout, run.status) == ("started\ncleaned up True False\n", None)
    with pytest.raises(peerdisco.JobError, match="time limit"):
        started.wait()


def test_a_program_that_ignores_the_signal_is_killed(start, monkeypatch):
    monkeypatch.setattr(pool, "RUN_STOP_S", 0.5)
    run = start("""
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        print(os.getpid())
        time.sleep(100)
        """)
    process = Path("/proc", next(run.printed())[1].decode().strip())
    run.kill()
    wait_until(lambda: not process.exists(), "the end of the program")


def test_a_signal_from_elsewhere_restarts_a_program_that_exits_with_0(start, finish):
    run = finish(
        start("""
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        if not is_restarted:
            (folder / "crashed").touch()
            os.system(f"kill {os.getpid()}")
            time.sleep(100)
        print("complete")
        """)
    )
    assert (run.stdout, run.status, run.attempts) == ("complete\n", 0, 2)
