"""Jobs with the same `remember` name take turns, and never wait for each other."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from uuid import uuid4

import cloudpickle
import pytest

import peerdisco as pd
from peerdisco.host.storage.folder_memo_store import FolderMemoStore

cloudpickle.register_pickle_by_value(sys.modules[__name__])


def ask(folder, item):
    (folder / f"call-{uuid4()}").touch()
    while item == "slow" and not (folder / "go").exists():
        time.sleep(0.02)
    return item


@pytest.mark.ci("finish")
@pytest.mark.parametrize("ending", ["finish", "cancel", "purge"])
def test_the_newer_job_waits_without_a_slot(cluster, tmp_path, until, request, ending):
    request.addfinalizer((tmp_path / "go").touch)
    run = partial(pd.map, partial(ask, tmp_path), remember=f"queue-{ending}", peer=cluster)
    older = run(["slow"])
    until(lambda: list(tmp_path.glob("call-*")), "the first call")
    items = ["slow", "new"] if ending == "finish" else ["new"]
    newer = run(items)
    until(lambda: f"waiting for job {older.name}" in str(newer.job.status()), "the reason")
    assert not newer.job.status().attempts
    assert ["urgent"] == list(run(["urgent"], wait_for_remembered=False))
    if ending == "finish":
        (tmp_path / "go").touch()
    else:
        getattr(older, ending)()
    assert items == list(newer)
    assert 3 == len(list(tmp_path.glob("call-*")))


def test_queries_using_two_remember_names_in_opposite_order_do_not_deadlock(cluster, tmp_path):

    def query(names):
        rows = pd.from_items(["a"], peer=cluster)
        for name in names:
            rows = rows.map(partial(ask, tmp_path), remember=f"queue-{name}")
        return list(rows.collect())

    with ThreadPoolExecutor() as pool:
        assert [["a"], ["a"]] == list(pool.map(query, ["xy", "yx"]))
    assert 2 == len(list(tmp_path.glob("call-*")))


@pytest.mark.ci
def test_a_job_does_not_wait_for_its_ancestors(cluster):
    peer = cluster.client_string()

    def descend(depth):
        if not depth:
            return 0
        options = {"remember": "queue-nested", "accept_remembered": True, "peer": peer}
        return 1 + pd.map(descend, [depth - 1], **options)[0]

    assert 2 == descend(2)


@pytest.mark.ci
def test_embedded_nodes_exclude_each_other(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with ExitStack() as first, ExitStack() as second:
        assert not FolderMemoStore("n").try_lock("older", first)
        assert "job older of process" in FolderMemoStore("n").try_lock("newer", second)
        first.close()
        assert not FolderMemoStore("n").try_lock("newer", second)
