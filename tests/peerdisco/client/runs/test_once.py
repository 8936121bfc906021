"""`peerdisco.once` calls a function in one attempt of a run, and replays its outcome in others."""

import pytest

import peerdisco

pytestmark = pytest.mark.ci


def test_outside_a_run_the_function_is_called():
    assert peerdisco.once(int, "11", base=2) == 3
    with pytest.raises(TypeError, match="instead of once"):
        peerdisco.once(int("11"))


def test_results_errors_and_random_numbers_are_replayed(start, finish, tmp_path):
    source = """
        import datetime, random, urllib.error, uuid
        from concurrent.futures import ThreadPoolExecutor

        class Rejected(Exception):
            def __init__(self, code):
                super().__init__(f"code {code}")

        def note(text):
            with open(folder / "calls", "a") as calls:
                print(text, file=calls)
            return text

        def send(text):
            note(random.random() and "sent")
            raise Rejected(7)

        def fetch():
            raise urllib.error.HTTPError("url", 404, "gone", {}, open(__file__))

        def download(number):
            time.sleep(0.1 * (1 - number if is_restarted else number))
            return peerdisco.once(lambda: note(number))

        values = [peerdisco.once(datetime.datetime.now).isoformat(), peerdisco.once(uuid.uuid4)]
        try:
            peerdisco.once(send, time.time())
        except Rejected as error:
            values.append(str(error))
        try:
            peerdisco.once(fetch)
        except urllib.error.HTTPError as error:
            values.append(error.code)
        values += ThreadPoolExecutor(2).map(download, range(2))
        submit([*values, random.random()]).wait()
        (folder / "crashed").touch()
        print(values[2:])
        """
    run = finish(start(source, check_restart=True))
    assert (run.status, run.stdout) == (0, "['code 7', 404, 0, 1]\n"), run.stderr
    assert "check has passed" in run.stderr
    assert run.stderr.count("warning") == 1
    assert "send had other arguments before the restart" in run.stderr
    assert sorted((tmp_path / "calls").read_text().split()) == ["0", "1", "sent"]


def test_once_refuses_functions_that_a_restart_could_not_replay(start, finish, cluster):
    run = finish(
        start("""
        for function in (
            submit,
            lambda: ddfs.tag("t", ["raw://x"]),
            lambda: peerdisco.connect().secrets.set("KEY", "value"),
            lambda: peerdisco.Executor().submit(abs, 1),
            lambda: bytes(17 << 20),
            lambda: open(__file__),
        ):
            try:
                print(peerdisco.once(function))
            except peerdisco.PeerdiscoError as error:
                print(error)
        peerdisco.once(open, os.devnull)  # Nothing uses this result, so it need not be pickled.
        peerdisco.once(pathlib.Path("download.csv").touch)
        print(peerdisco.once(lambda: peerdisco.once(ddfs.exists, "t")))
        """)
    )
    expected = ["submit a job", "append to", "change the cluster", "Executor", "16 MiB", "pickled"]
    for line, phrase in zip(run.stdout.splitlines(), [*expected, "False"], strict=True):
        assert phrase in line
    assert "touch has written download.csv" in run.stderr
    assert (run.jobs, cluster.secrets.list()) == ((), ())
