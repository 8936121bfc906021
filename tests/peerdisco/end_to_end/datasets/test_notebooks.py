"""Datasets on real daemons, as a notebook and other libraries use them."""

import sys
import time
import warnings
from types import SimpleNamespace

import pytest

from tests.peerdisco.end_to_end.conftest import wait_until

pytest.importorskip("duckdb")

import duckdb
import pyarrow as pa

from peerdisco import DDFS, Job, from_items, query, read, sql
from peerdisco.client.jobs import prompt
from peerdisco_common.rest.job_details import JobDescription


@pytest.fixture
def notebook(monkeypatch):
    """Stands for IPython in a kernel, and returns everything that is displayed below the cell."""
    shown = []

    def show(content, **_):
        shown.append(content)
        return SimpleNamespace(update=lambda content, raw: shown.append(content))

    display = SimpleNamespace(display=show)
    kernel = SimpleNamespace(kernel=1)
    monkeypatch.setitem(sys.modules, "IPython.display", display)
    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: kernel))
    monkeypatch.delenv("PEERDISCO_SHOW", raising=False)
    return shown


def chatty(number):
    print("looking at", number)
    warnings.warn("that is odd", stacklevel=1)
    return number


def test_an_action_shows_progress_and_output_in_a_notebook(cluster, notebook, capsys):
    assert [7] == from_items([7], peer=cluster).map(chatty).take(1)
    printed = capsys.readouterr().err
    assert printed.count("looking at 7") == 1
    assert "UserWarning: that is odd" in printed
    assert "<progress" in notebook[0]["text/html"]
    from_items([7], peer=cluster).map(chatty).take(1, show=False)
    assert not capsys.readouterr().err


@pytest.mark.ci
def test_a_script_stays_quiet_even_in_a_terminal(cluster, monkeypatch, capsys):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.delenv("PEERDISCO_SHOW", raising=False)
    monkeypatch.delitem(sys.modules, "IPython", raising=False)
    from_items([7], peer=cluster).map(chatty).take(1)
    assert not capsys.readouterr().err


@pytest.mark.quick
def test_a_waiting_action_names_the_other_job_and_an_interrupt_says_how_to_stop(
    cluster, notebook, monkeypatch, capsys
):
    update = prompt.PromptDisplay.update

    def interrupt_after_the_notice(display, job):
        update(display, job)
        if display._has_explained_wait:
            raise KeyboardInterrupt

    monkeypatch.setattr(prompt, "QUEUED_S", 0.1)
    monkeypatch.setattr(prompt.PromptDisplay, "update", interrupt_after_the_notice)
    slots = cluster.slots()
    hog = Job("hog", cluster).run(input=["raw://1"] * slots, map=lambda *_: time.sleep(300))
    try:
        wait_until(lambda: len(hog.status().attempts) == slots, "all slots to be taken")
        with pytest.raises(KeyboardInterrupt) as caught:
            from_items([1], peer=cluster).map(dict).count()  # SQL alone would get an extra slot.
    finally:
        hog.kill()
    waiting, interrupted = capsys.readouterr().err.splitlines()
    assert f"The slots are used by {hog.name}" in waiting
    assert interrupted.startswith("The job continues in the cluster; `peerdisco job kill dataset@")
    assert caught.value._render_traceback_() == ["KeyboardInterrupt"]
    assert caught.tb.tb_next is None


@pytest.mark.ci
def test_streams_of_a_dataset_share_one_job_until_something_changes(cluster, tmp_path):
    def calls():
        return len(list(tmp_path.glob("call-*")))

    def scale(row):
        (tmp_path / f"call-{time.time_ns()}").touch()
        return {"n": row["n"] * settings["factor"]}

    settings = {"factor": 2}
    (path := tmp_path / "numbers.csv").write_text("n\n1\n")
    numbers = read(path, peer=cluster).map(scale)
    assert [(4,)] == duckdb.sql("select a.n + b.n from numbers a, numbers b").fetchall()
    assert calls() <= 2  # The second scan may begin after the first has been read.
    assert pa.table(numbers).to_pydict() == {"n": [2]}
    path.write_text("n\n10\n")
    assert pa.table(numbers).to_pydict() == {"n": [20]}
    settings["factor"] = 3
    assert pa.table(numbers).to_pydict() == {"n": [30]}
    plain = read(path, peer=cluster)
    assert pa.table(plain).to_pydict() == {"n": [10]}
    name = cluster.jobs(prefix="dataset-numbers@", limit=1).jobs[0].name
    assert pa.table(plain).to_pydict() == {"n": [10]}
    assert name == cluster.jobs(prefix="dataset-numbers@", limit=1).jobs[0].name
    cluster.purge(name)
    assert pa.table(plain).to_pydict() == {"n": [10]}


def test_duckdb_sees_the_types_that_a_late_row_has_widened(cluster, tmp_path):
    (path := tmp_path / "late.csv").write_text("n\n" + "1\n" * 600_000 + "0.5\n" + "1\n" * 600_000)
    late = read(path, peer=cluster)
    assert late.schema.types == [pa.int64()]
    assert [(1_200_000.5,)] == duckdb.sql("select sum(n) from late").fetchall()


@pytest.mark.ci
def test_a_tags_token_appears_in_no_description_of_a_query(cluster):
    from_items({"n": [1]}, peer=cluster).write("tag://notebook:wages")
    DDFS(cluster).setattr("notebook:wages", "ddfs:read-token", "hunter2")
    rows = query("select n from 'tag://token:hunter2@localhost/notebook:wages'", peer=cluster)
    name = rows.collect().jobs[0].name
    described = cluster.session.call("GET", f"/api/v1/jobs/{name}/description", JobDescription)
    assert described.sql == "select n from 'tag://notebook:wages'"
    assert "hunter2" not in repr((described, cluster.job(name), cluster.jobs(prefix=name)))


def test_a_tables_history_counts_rows_and_its_stream_follows_it(cluster):
    def write(ids, **options):
        table = pa.table({"id": pa.array(ids, pa.int64())})
        from_items(table, peer=cluster, tasks=2).write("tag://notebook:stock", **options)

    write([1, 2, 3])
    stock = read("tag://notebook:stock", peer=cluster)
    assert len(pa.table(stock)) == 3
    write([4, 5], mode="append")
    write([5, 6, 7], mode="upsert", key="id")
    write([], replace_where=sql("id < 3"))
    assert len(pa.table(stock)) == 5
    assert [event.summary for event in DDFS(cluster).history("notebook:stock").events] == [
        "deleted 2 rows",
        "upserted 3 rows, replacing 1",
        "appended 2 rows",
        "replaced the table with 3 rows",
    ]


def test_lists_and_pages_show_what_a_query_does(cluster):
    numbers = from_items({"n": [1, 2, 2]}, peer=cluster)
    text = "-- Totals\nselect n, count(*) as copies\nfrom t where '<b>' <> $mark group by n"
    by_sql = query(text, t=numbers, mark="x").head(single_task=False).jobs[0].name
    by_methods = numbers.filter("n > 1").collect().jobs[0].name
    listed = {job.name: job.query for job in cluster.jobs(prefix="dataset@").jobs}
    assert listed[by_sql].startswith("select n, count(*) as copies from t where")
    assert listed[by_methods] == "filter n > 1"
    described = cluster.session.call("GET", f"/api/v1/jobs/{by_sql}/description", JobDescription)
    assert described.sql == text
    ran = [stage.name for stage in cluster.job(by_sql).stages if stage.done]
    assert (described.plan[0].stage, described.plan[-1].stage) == (ran[0], ran[-1])

    def page():
        with cluster.session.stream("GET", f"/jobs/{by_sql}") as response:
            return response.read().decode()

    wait_until(lambda: "from t where &#39;&lt;b&gt;&#39;" in page(), "the SQL on the job's page")


@pytest.mark.quick
def test_a_cluster_and_its_status_are_readable(cluster):
    assert repr(cluster).startswith("<Cluster at 127.0.0.1:")
    assert "Nodes: 3 alive, 0 suspected, 0 dead." in repr(cluster.status())
