"""A restarted program repeats none of its changes, and never receives another job's result."""

import pytest


def test_a_restarted_program_appends_once_and_sees_what_it_saw_before(start, finish, cluster):
    run = finish(
        start("""
        print(ddfs.exists("log"))
        ddfs.push("log", [io.BytesIO(b"line")])
        print(list(submit(7).result()))
        crash_once()
        print(ddfs.exists("log"))
        """)
    )
    assert (run.stdout, run.attempts, len(run.jobs)) == ("False\n[('a', 7)]\nTrue\n", 2, 1)
    assert cluster.tag("log").entries == 1


@pytest.mark.quick("map")
@pytest.mark.parametrize(
    ("step", "difference"),
    [
        ("submit({'day': day, 'key': 'se' + 'same'.upper()})", "params['day']\n    before: 1"),
        ("submit(map=lambda line, _: [(line, day)])", "global day\n    before: 1\n    now:    2"),
        ("open('a', 'w').write(str(day)); submit(input=['a'])", "input\n    before: a file with"),
        pytest.param("peerdisco.map(abs, [0, day])", "items\n    before: 2 items", id="map"),
        ("peerdisco.map(len, ['', __file__])", "items[1]\n    before: '"),
        ("ddfs.push('t', [io.BytesIO(bytes(day))])", "append to the tag t with these differences"),
        ("ddfs.delete(f't{day}')", "delete the tag t2, but it used to delete the tag t1"),
        ("ddfs.exists(f't{day}'); submit()", "read the tag t2, but it used to read the tag t1"),
        ("day == 1 and submit()", "ended at a point where it used to submit the job echo"),
    ],
)
def test_a_different_request_fails_the_run_and_shows_the_difference(
    start, finish, step, difference
):
    started = start(f"""
        day = 2 if is_restarted else 1
        try:
            {step}
        except BaseException:
            print("caught")
        crash_once()
        """)
    run = finish(started)
    assert (run.status, run.stdout, run.attempts) == (1, "", 2)
    assert difference in run.stderr
    assert "seSAME" not in run.stderr
    assert len(run.jobs) <= 1


def test_threads_find_their_own_jobs_in_any_order(start, finish):
    run = finish(
        start("""
        from concurrent.futures import ThreadPoolExecutor

        def work(number):
            time.sleep(0.05 * (3 - number if is_restarted else number))
            return dict(submit(number).result())["a"]

        with ThreadPoolExecutor(4) as pool:
            results = list(pool.map(work, range(4 if is_restarted else 3)))
        crash_once()
        print(results)
        """)
    )
    assert (run.stdout, len(run.jobs)) == ("[0, 1, 2, 3]\n", 4)


def test_a_read_after_a_polling_loop_receives_no_value_from_inside_the_loop(start, finish):
    run = finish(
        start("""
        def wait_for_poll(line, path):
            while not os.path.exists(path):
                time.sleep(0.02)
            yield line, 1

        path = str(folder / "polled")
        job = submit(path, map=wait_for_poll, output="tag://t", output_format="text")
        while not job.done():
            ddfs.exists("t")
            (folder / "polled").touch()
            time.sleep(0.05)
        crash_once()
        print(ddfs.exists("t"))
        """)
    )
    assert run.stdout == "True\n", run.stderr


def test_an_error_is_replayed_and_executor_calls_are_repeated(start, finish, tmp_path):
    run = finish(
        start("""
        try:
            ddfs.get("t")
        except peerdisco.NotFound:
            ddfs.tag("t", ["raw://x"])
        with peerdisco.Executor() as executor:
            executor.submit(os.system, f"echo call >> {folder}/calls").result()
        crash_once()
        print(ddfs.urls("t"))
        """)
    )
    assert run.stdout == "[['raw://x']]\n", run.stderr
    assert (tmp_path / "calls").read_text() == "call\ncall\n"


@pytest.mark.ci
def test_a_changed_attempt_folder_does_not_fail_the_replay(start, finish):
    run = finish(
        start("""
        from peerdisco.disco.core import Job

        submit({"root": pathlib.Path(__file__).parent, "program": __file__}).wait()
        Job().run(input=["raw://a"], map=echo).wait()
        crash_once()
        """)
    )
    assert (run.status, len(run.jobs)) == (0, 2), run.stderr


def test_a_thread_that_polls_a_map_ends_with_the_latest_value(start, finish):
    run = finish(
        start("""
        from concurrent.futures import ThreadPoolExecutor

        def fill(path):
            while not path.exists():
                time.sleep(0.02)
            peerdisco.DDFS().tag("t", ["raw://x"])

        def poll():
            job = peerdisco.map(fill, [folder / "polled"])
            while True:
                is_done, exists = job.done(), ddfs.exists("t")
                if is_done:
                    return exists
                (folder / "polled").touch()
                time.sleep(0.05)

        exists = ThreadPoolExecutor().submit(poll).result()
        crash_once()
        print(exists)
        """)
    )
    assert run.stdout == "True\n", run.stderr


def test_timeouts_and_the_order_of_completion_are_replayed(start, finish):
    run = finish(
        start("""
        quick = submit()
        quick.wait()
        slow = submit(map=lambda *_: time.sleep(100))
        for job in peerdisco.as_completed([slow, quick]):
            ddfs.tag("order", ["raw://slow" if job is slow else "raw://quick"])
            try:
                slow.wait(timeout=0.1)
            except TimeoutError:
                slow.kill()
            except peerdisco.JobError:
                ddfs.tag("order", ["raw://killed"])
        crash_once()
        print(*(url for url, in ddfs.urls("order")))
        """)
    )
    assert run.stdout == "raw://killed raw://slow raw://quick\n", run.stderr


def test_a_table_is_read_by_its_path_and_then_replaced(start, finish):
    pytest.importorskip("duckdb")
    run = finish(
        start("""
        path = folder / "table"
        peerdisco.from_items([1, 2]).write(f"file://{path}", "parquet")
        rows = peerdisco.read(path).sample(1).filter("value > 1")
        rows.write(f"file://{path}", "parquet", mode="replace")
        crash_once()
        print(peerdisco.read(path).take(5))
        """)
    )
    assert run.stdout == "[2]\n", run.stderr


def test_check_restart_names_the_dataset_value_that_differs(start, finish):
    pytest.importorskip("duckdb")
    source = """
        import datetime
        rows = peerdisco.from_items([{"id": 1}], tasks=1)
        rows.with_columns(day=peerdisco.run_time(), loaded_at=datetime.datetime.now()).take(1)
        """
    run = finish(start(source, check_restart=True))
    assert "differences:\n  loaded_at\n    before: " in run.stderr
    assert run.status == 1


def test_check_restart_reports_a_new_change_without_applying_it(start, finish, cluster):
    source = """
        ddfs.tag("t", ["raw://first"])
        if is_restarted:
            ddfs.tag("t", ["raw://second"])
        (folder / "crashed").touch()
        """
    run = finish(start(source, check_restart=True))
    assert "append to the tag t, which it did not do before" in run.stderr
    assert (run.status, cluster.tag("t").entries) == (1, 1)


@pytest.mark.ci
def test_ready_made_packs_are_reattached(start, finish, cluster):
    run = finish(
        start("""
        import peerdisco.functions
        from peerdisco.client.jobs.packing import build_pack
        from peerdisco.client.jobs.planning import plan_job
        from peerdisco.client.names import unique_job_name
        from peerdisco.disco.core import Disco
        from peerdisco.foreign.packs import build_disco

        cluster = peerdisco.connect()
        plan = plan_job({"input": ["raw://a"], "map": peerdisco.functions.nop_map})
        print(cluster.submit(build_pack(cluster, unique_job_name("own"), plan)[0]))
        fields = {"prefix": "disco", "owner": "me", "worker": "w", "pipeline": [["map", "split"]]}
        fields |= {"inputs": [[0, 0, ["raw://a"]]], "save_results": False}
        print(Disco().submit(build_disco(fields, {"w": b"#!/bin/sh"}, {})))
        crash_once()
        """)
    )
    assert (run.status, run.attempts) == (0, 2), run.stderr
    assert tuple(run.stdout.split()) == run.jobs
    assert len(list(cluster.all_jobs())) == 3


@pytest.mark.slow
@pytest.mark.parametrize("thread_bytes", [1 << 30, 0], ids=["statement", "has given up"])
def test_a_restarted_program_keeps_the_plan_of_its_query(start, finish, cluster, thread_bytes):
    pytest.importorskip("duckdb")
    run = finish(
        start(f"""
        import pyarrow.parquet
        from peerdisco.dataset.execution import statement_planning

        statement_planning.OVERLOAD_FACTOR = {thread_bytes}
        if not is_restarted:
            pyarrow.parquet.write_table(pyarrow.table({{"n": [1, 2]}}), folder / "t.parquet")
        table = peerdisco.read((folder / "t.parquet").as_uri())
        rows = table.group_by().agg(total="sum(n)").collect()
        crash_once()
        print(list(rows), "one statement" in rows.jobs[0].status().stages[0].description)
        """)
    )
    assert (run.stdout, run.attempts) == (f"[{{'total': 3}}] {bool(thread_bytes)}\n", 2), run.stderr
