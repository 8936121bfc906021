"""Reads and writes on three real daemons, while nodes and the database fail."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

import peerdisco
from peerdisco import BadQuery, JobError
from tests.peerdisco.dataset.databases.values import (
    AWKWARD_DOCUMENTS,
    COLUMNS,
    CREATE_TYPES,
    DEFINITION,
    PLACEHOLDERS,
    awkward_row,
    comparable,
)
from tests.peerdisco.end_to_end.conftest import client, forked_daemons, wait_until
from tests.postgres import PASSWORD, PROGRAMS

pytestmark = pytest.mark.slow

GATE = "pg_advisory_xact_lock_shared(1)"
BALANCES = f"""
    select 'accounts' as kind, abalance as amount from pgbench_accounts
    union all select 'tellers', length({GATE}::text)
    union all select 'tellers', tbalance from pgbench_tellers
    union all select 'branches', bbalance from pgbench_branches
    union all select 'history', delta from pgbench_history
"""


@pytest.fixture(scope="module")
def daemons(server, tmp_path_factory):
    with forked_daemons(tmp_path_factory.mktemp("nodes"), 3, ("--slots", "2")) as nodes:
        yield nodes


@pytest.fixture
def cluster(daemons, database, monkeypatch):
    monkeypatch.delenv("SHOP")  # The client cannot reach the database.
    connected = client(daemons[0])
    with closing(connected.session):
        connected.secrets.set("SHOP", database.url)
        yield connected


@contextmanager
def held_at_gate(database, action):
    """Start an action, and yield its future while its statement waits for the `GATE`."""
    with ThreadPoolExecutor(1) as pool, closing(database.connect()) as holder:
        holder.execute("select pg_advisory_xact_lock(1)")
        future = pool.submit(action)
        waiting = "select 1 from pg_locks where not granted"
        wait_until(lambda: database.run(waiting) or future.done(), "the statement waits")
        assert not future.done(), future.result()
        yield future


def restart_connected_node(daemons, database):
    """Kill the node whose task is connected to the database, and start it again."""
    import psutil

    def is_connected(node):
        processes = psutil.Process(node.pid).children(recursive=True)
        sockets = psutil.net_connections("tcp4")
        owners = {found.pid for found in sockets if found.raddr[1:] == (database.port,)}
        return any(process.pid in owners for process in processes)

    (node,) = filter(is_connected, daemons)
    node.kill()
    node.start()
    node.wait_ready(3)


def create_gated_table(database, timing):
    database.run(
        "create table t (value int); create function pass_gate() returns trigger language plpgsql "
        f"as $$ begin perform {GATE}; return null; end $$; create constraint trigger gate "
        f"after insert on t {timing} for each row execute function pass_gate()"
    )


def append(cluster, **options):
    numbers = peerdisco.from_items(range(1000), tasks=2, peer=cluster)
    return numbers.write_sql("t", peerdisco.secret("SHOP"), **options)


def assert_written_once(database):
    assert [(1000, 1000)] == database.run("select count(*), count(distinct value) from t")


def test_balances_agree_under_pgbench_while_nodes_are_killed(daemons, cluster, database):
    pgbench = [PROGRAMS / "pgbench", database.url]
    subprocess.run([*pgbench, "--initialize"], check=True, capture_output=True)

    def read():
        return peerdisco.read_sql(BALANCES, peerdisco.secret("SHOP"), peer=cluster)

    with subprocess.Popen([*pgbench, "--no-vacuum", "--time=110", "--rate=100"]) as load:
        try:
            wait_until(lambda: database.run("select 1 from pgbench_history"), "pgbench has begun")
            with held_at_gate(database, read) as reading:
                restart_connected_node(daemons, database)
            balances = reading.result()
            daemons[1].kill()
            totals = (
                balances.union(balances).group_by("kind").agg(total="sum(amount)", n="count(*)")
            )
            result = totals.collect()
            by_kind = {row["kind"]: row for row in result}
            daemons[1].start()
            daemons[1].wait_ready(3)
        finally:
            load.kill()
    assert (4, 1) == (len(by_kind), len({row["total"] for row in by_kind.values()}))
    assert 200_000 == by_kind["accounts"]["n"]
    assert by_kind["history"]["n"] / 2 < database.run("select count(*) from pgbench_history")[0][0]


def test_a_write_whose_node_is_killed_during_the_commit_is_applied_once(daemons, cluster, database):
    create_gated_table(database, "initially deferred")
    with held_at_gate(database, lambda: append(cluster)) as writing:
        restart_connected_node(daemons, database)
    writing.result()
    assert_written_once(database)


def test_every_type_survives_a_tag(cluster, database, capsys):
    database.run(
        f"{CREATE_TYPES}; create table original (id int, {DEFINITION});"
        "create table t (like original)"
    )
    for index, document in enumerate([*AWKWARD_DOCUMENTS, None]):
        row = awkward_row(document, [float("nan"), None, -0.0][index % 3])
        database.run(f"insert into original values ({index}, {PLACEHOLDERS})", row)
    database.run("""update original set "interval" = '36:00:00' where id = 0""")
    shop = peerdisco.secret("SHOP")
    peerdisco.read_sql("table original", shop, peer=cluster).write("tag://routes:stored")
    assert "the column 'interval' has an interval such as" in capsys.readouterr().err
    peerdisco.read("tag://routes:stored", peer=cluster).write_sql("t", shop)
    values = ", ".join(["id", *map(comparable, COLUMNS)])
    assert database.run(f"select {values} from original except select {values} from t") == []


def test_a_crash_of_the_server_is_retried(cluster, database):
    create_gated_table(database, "")

    def read():
        statement = f"select {GATE}::text as value"
        return peerdisco.read_sql(statement, peerdisco.secret("SHOP"), peer=cluster).take(2)

    for action in (lambda: append(cluster), read):
        with held_at_gate(database, action) as future:
            database.stop()
            database.start()
        result = future.result()
    assert [""] == result
    assert_written_once(database)


def test_resuming_a_killed_write_that_has_committed_adds_nothing(cluster, database):
    create_gated_table(database, "initially deferred")
    # The commit finishes only if the server does not notice first that its client is gone.
    cluster.secrets.set("SHOP", f"{database.url}?options=-cclient_connection_check_interval%3D1h")
    with held_at_gate(database, lambda: append(cluster, name="killed")) as writing:
        (job,) = cluster.jobs(prefix="killed@").jobs
        cluster.kill(job.name)
        assert isinstance(writing.exception(), JobError)
    wait_until(lambda: database.run("select 1 from t"), "the commit has finished")
    with pytest.warns(UserWarning, match="had already been committed"):
        append(cluster, resume=job.name)
    assert_written_once(database)


@pytest.mark.parametrize("is_read", [True, False])
def test_a_killed_job_stops_its_statement_and_releases_its_locks(cluster, database, is_read):
    create_gated_table(database, "")
    name = f"stopped-{is_read}"

    def act():
        if is_read:
            peerdisco.read_sql(f"select {GATE}", peerdisco.secret("SHOP"), peer=cluster, name=name)
        else:
            append(cluster, name=name)

    with held_at_gate(database, act) as future:
        (job,) = cluster.jobs(prefix=f"{name}@").jobs
        cluster.kill(job.name)
        assert isinstance(future.exception(), JobError)
        sessions = "select 1 from pg_stat_activity where application_name like 'peerdisco%'"
        wait_until(lambda: not database.run(sessions), "the server has ended the session")


def test_a_read_sees_a_reload_although_its_node_is_killed(daemons, cluster, database):
    database.run("create table t as select generate_series(1, 100) as value")

    def read():
        return peerdisco.read_sql("table t", peerdisco.secret("SHOP"), peer=cluster).take(200)

    with ThreadPoolExecutor(1) as pool, closing(database.connect()) as loader:
        loader.execute("truncate t; insert into t select generate_series(101, 200)")
        reading = pool.submit(read)
        waiting = "select pid from pg_locks where not granted"
        wait_until(lambda: database.run(waiting), "the read waits")
        first = database.run(waiting)
        restart_connected_node(daemons, database)
        wait_until(lambda: set(database.run(waiting)) - set(first), "the retry waits")
        loader.commit()
        assert reading.result() == list(range(101, 201))


@pytest.mark.ci
def test_the_password_of_a_url_in_env_is_masked(cluster):
    def connect():
        raise RuntimeError(f"cannot log in with {PASSWORD}")

    options = {"peer": cluster, "env": {"SHOP": f"mysql://ada:{PASSWORD}@db"}, "name": "with-env"}
    with pytest.raises(RuntimeError):
        peerdisco.read_sql("select 1", connect, **options)
    (job,) = cluster.jobs(prefix="with-env@").jobs
    shown = repr((cluster.job(job.name), list(cluster.events(job.name))))
    assert "cannot log in with ***" in shown
    assert PASSWORD not in shown
    cluster.purge(job.name)


def test_a_failed_write_can_be_resumed_and_nothing_shows_the_password(daemons, cluster, database):
    database.run("create table t (value int constraint small check (value < 999))")
    with pytest.raises(BadQuery, match='violates check constraint "small"') as refusal:
        append(cluster)
    database.run("alter table t drop constraint small")
    append(cluster, resume=refusal.value.__cause__.job)
    assert_written_once(database)
    cluster.secrets.set("SHOP", database.url.replace(PASSWORD, f"{PASSWORD}-old"))
    with pytest.raises(BadQuery, match="password authentication failed"):
        append(cluster)
    for job in cluster.jobs().jobs:
        shown = (cluster.job_pack(job.name), cluster.job(job.name), list(cluster.events(job.name)))
        assert PASSWORD not in repr(shown)
    assert not any(PASSWORD in node.log.read_text() for node in daemons)


def test_later_steps_run_in_several_tasks_and_never_see_cached_rows(cluster, database):
    database.run("create table t as select generate_series(1, 1000) as value")
    for first in (1, 2):
        numbers = peerdisco.read_sql("table t order by 1", peerdisco.secret("SHOP"), peer=cluster)
        result = numbers.map(str, schema={"value": str}).collect(cache=True)
        assert list(map(str, range(first, first + 1000))) == list(result)
        assert result.jobs[0].status().stages[0].done > 1
        database.run("update t set value = value + 1")


def test_a_read_waits_for_a_reload_while_its_node_is_killed(daemons, cluster, database):
    database.run("create table t as select -1 as value")
    waiting = "select pid from pg_locks where not granted"
    with ThreadPoolExecutor(1) as pool, closing(database.connect()) as loader:
        loader.execute("truncate t; insert into t select generate_series(1, 1000)")
        reading = pool.submit(peerdisco.read_sql, "table t", peerdisco.secret("SHOP"), peer=cluster)
        wait_until(lambda: database.run(waiting), "the read waits for the reload")
        first_attempt = database.run(waiting)
        restart_connected_node(daemons, database)
        wait_until(lambda: set(database.run(waiting)) - set(first_attempt), "the retry waits")
        loader.commit()
        assert list(reading.result().collect()) == list(range(1, 1001))
