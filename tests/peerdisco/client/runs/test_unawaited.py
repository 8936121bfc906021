"""A scheduled run fails if work that its program did not wait for has failed."""

import textwrap
from contextlib import suppress

import pytest

import peerdisco
from tests.peerdisco.client.runs.conftest import PREAMBLE


@pytest.fixture
def run_scheduled(cluster, finish, tmp_path):
    def run_scheduled(source):
        program = tmp_path / "program.py"
        program.write_text(PREAMBLE + textwrap.dedent(source))
        cluster.schedules.add("night", program, cron="0 0 29 2 *", env={"TEST_FOLDER": tmp_path})
        with suppress(peerdisco.PeerdiscoError):
            cluster.schedules.trigger("night", wait=True)
        run = finish(peerdisco.Run(cluster.schedules.show("night").runs[0].name, cluster))
        cluster.schedules.remove("night")
        return run

    return run_scheduled


@pytest.mark.ci
@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("peerdisco.map(int, ['1', 'x'])[0]; os._exit(0)", "1 item of the map map@"),
        ("peerdisco.Executor().submit(int, 'x'); os._exit(0)", "a call of int has failed (Value"),
        ("peerdisco.Executor().map(int, ['1', 'x']); sys.exit(0)", "a call of int has failed"),
        (
            "import threading\nthreading.Thread(target=submit(map=lambda *_: 1 / 0).wait).start()",
            "a call of a thread's function has failed (JobError",
        ),
        (
            (
                "from concurrent.futures import ThreadPoolExecutor\n"
                "ThreadPoolExecutor().submit(submit(map=lambda *_: 1 / 0).result)"
            ),
            "a call of result has failed (ZeroDivisionError",
        ),
        ("job = submit(map=lambda *_: 1 / 0)\nwhile not job.done(): pass", "has failed, and the"),
        (
            (
                "job = submit(map=lambda *_: time.sleep(100))\n"
                "os.system(f'{sys.executable} -m peerdisco job kill {job.name}')"
            ),
            "was killed, and the program did not notice",
        ),
    ],
)
def test_an_unseen_failure_fails_the_run(run_scheduled, source, message):
    run = run_scheduled(source)
    assert run.status == 1
    assert message in run.stderr


def test_cancelled_allowed_and_caught_failures_are_exempt_after_a_restart(run_scheduled):
    run = run_scheduled("""
        from concurrent.futures import ThreadPoolExecutor
        from contextlib import suppress

        slow = submit(map=lambda *_: time.sleep(100))
        if not is_restarted:
            slow.kill()
        peerdisco.map(int, ["x"], return_exceptions=True)
        with suppress(ValueError):
            list(peerdisco.map(int, ["x", "y"]))
        with suppress(ValueError):
            peerdisco.map(int, ["1", "y"])[1]
        with suppress(ZeroDivisionError):
            submit(map=lambda *_: 1 / 0).result()
        with ThreadPoolExecutor() as pool, suppress(ZeroDivisionError):
            pool.submit(submit(map=lambda *_: 1 / 0).result).result()
        crash_once()
        with peerdisco.Executor() as executor:
            executor.submit(int, "x").exception()
            with suppress(ValueError):
                list(executor.map(int, ["x", "y"]))
            executor.submit(time.sleep, 100)
            executor.kill_workers()
        """)
    assert (run.status, run.attempts) == (0, 2), run.stderr
