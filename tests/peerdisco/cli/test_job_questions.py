"""Who has killed, purged or rerun a job, and what these commands ask on a terminal."""

import logging
import time

import pytest
from click.testing import CliRunner

from peerdisco import Job, Refused, connect, from_items, read, run_program
from peerdisco.cli.job import job as commands
from peerdisco.client.names import owner
from tests.whole_node import two_nodes


@pytest.fixture(scope="module")
def address():
    with two_nodes() as nodes:
        yield nodes[0].address


@pytest.fixture
def run(address, monkeypatch):
    """Runs a job command: on a terminal if there is an answer, and otherwise as in a script."""
    monkeypatch.setenv("PEERDISCO", address)

    def run(*words, answer=None):
        monkeypatch.setattr("peerdisco.cli.job_questions._is_interactive", lambda: bool(answer))
        return CliRunner().invoke(commands, words, input=answer, catch_exceptions=False)

    return run


def start(**options):
    return Job("long").run(input=["raw://a"], map=lambda *_: time.sleep(600), **options)


def events(name):
    return [event.text for event in connect().events(name)]


@pytest.mark.ci
@pytest.mark.parametrize("command", ["kill", "purge"])
def test_only_a_terminal_asks_and_only_if_at_selects_the_job_of_another_owner(run, command):
    job = start(owner="ann@laptop")
    assert "belongs to ann@laptop" in run(command, "@", answer="n").output
    assert not job.status().state.is_final
    assert run(command, job.name, answer="n").exit_code == 0
    for flags, answer in ([], None), ([], "y"), (["--yes"], "n"):
        start(owner="ann@laptop")
        assert run(command, "@", *flags, answer=answer).exit_code == 0
    start()
    assert run(command, "@", answer="n").exit_code == 0


def test_kills_and_purges_name_their_user(run, caplog):
    caplog.set_level(logging.INFO, "peerdisco")
    job = start(owner="ann@laptop")
    run("kill", job.name)
    assert events(job.name)[-2:] == [f"Killed by {owner()}", "WARN: Job killed"]
    run("purge", job.name)
    assert f"event=job_purged job={job.name} by={owner()!r}" in caplog.messages


def test_a_rerun_needs_consent_to_replace_a_table_that_may_have_changed(run, tmp_path):
    def write(price, table="tag://prices"):
        return from_items([{"price": price}]).write(table, format="parquet", mode="replace").name

    monday, tuesday = write(1), write(2)
    Job(connect().rerun(tuesday)).wait(show=False)
    with pytest.raises(Refused, match=r"replace rows of tag://prices.*--yes"):
        connect().rerun(monday)
    assert "Run it anyway?" in run("rerun", monday, answer="n").output
    assert list(read("tag://prices").collect()) == [{"price": 2}]
    for flags, answer in ([], "y"), (["--yes"], None):
        write(2)
        Job(run("rerun", monday, *flags, answer=answer).stdout.split()[-1]).wait(show=False)
        assert list(read("tag://prices").collect()) == [{"price": 1}]
    with pytest.raises(Refused, match="keeps no history"):
        connect().rerun(write(1, f"file://{tmp_path}/prices"))


def test_the_rerun_of_a_program_needs_consent_to_upsert_over_newer_rows(run, tmp_path):
    upsert = "from_items([{'id': 1}]).write('tag://keyed', mode='upsert', key='id')"
    from_items([{"id": 1}]).write("tag://keyed")
    (tmp_path / "load.py").write_text(f"from peerdisco import from_items\n{upsert}\n")
    program = run_program(tmp_path / "load.py")
    program.wait()
    from_items([{"id": 1}]).write("tag://keyed", mode="upsert", key="id")
    with pytest.raises(Refused, match="replace rows of tag://keyed"):
        connect().rerun(program.name)


def test_the_rerun_of_an_append_asks_first_and_names_its_user(run):
    from_items([{"n": 1}]).write("tag://rows", mode="append", owner="ann@laptop")
    assert "could be there twice" in run("rerun", "@", answer="n").output
    first = next(iter(connect().all_jobs())).name
    second = run("rerun", "@").output.strip()
    Job(second).wait(show=False)
    assert f"Rerun of {first} by {owner()}" in events(second)
    changes = connect().tag_history("rows").events
    assert {change.by for change in changes} == {"ann@laptop", owner()}
