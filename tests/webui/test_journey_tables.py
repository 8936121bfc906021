"""No button and no upload loses or doubles the rows of a table, in a real browser."""

import pyarrow as pa
import pytest
from pyarrow import parquet

from peerdisco import DDFS, Refused, connect, from_items, read
from tests.peerdisco.end_to_end.conftest import wait_until
from tests.webui.stored_data import drop

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]


@pytest.fixture
def site(whole_node, monkeypatch):
    monkeypatch.setenv("PEERDISCO", whole_node.address)
    return f"http://{whole_node.address}"


def write(table, price):
    return from_items([{"id": price}]).write(f"tag://{table}", format="parquet").name


@pytest.mark.ci
def test_run_again_asks_before_it_replaces_newer_rows(site, browser):
    monday, _ = write("prices", 1), write("prices", 2)
    browser.visit(f"{site}/jobs/{monday}")
    browser.click("Run again")
    browser.wait_for("would replace rows of tag://prices")
    assert browser.violations() == []
    browser.click("Cancel", "dialog")
    browser.click("Run again")
    browser.wait_for("would replace rows of tag://prices")
    assert len(list(connect().all_jobs())) == 2
    browser.click("Run again anyway", "dialog")
    wait_until(
        lambda: list(read("tag://prices").collect()) == [{"id": 1}], "Monday's rows are back"
    )


@pytest.mark.ci
def test_a_scheduled_run_is_not_run_again_and_leads_to_its_schedule(site, browser, tmp_path):
    path = "/srv/" + "/".join(f"folder-{number}" for number in range(40))
    (program := tmp_path / "load.py").write_text(
        "import peerdisco\n"
        "peerdisco.from_items([{'id': 1}]).write('tag://loaded', mode='append')\n"
        f"raise OSError('cannot open {path} today')\n"
    )
    cluster = connect()
    cluster.schedules.add("nightly", program, cron="0 0 1 1 *", hold=False)
    cluster.schedules.trigger("nightly")
    wait_until(lambda: cluster.schedules.show("nightly").error, "the run has failed")
    run = cluster.schedules.show("nightly").runs[0].name
    browser.visit(f"{site}/schedules")
    assert "folder-" not in browser.text
    browser.visit(f"{site}/jobs/{run}")
    browser.click("Run again")
    browser.wait_for("peerdisco schedule trigger nightly")
    append = next(job.name for job in cluster.all_jobs() if job.subject.endswith("loaded"))
    with pytest.raises(Refused, match="schedule trigger nightly"):
        cluster.rerun(append, force=True)
    browser.click("nightly")
    browser.until("location.pathname == '/schedules/nightly'")
    browser.wait_for(path)


@pytest.mark.ci
def test_an_upload_to_a_table_is_an_append(site, browser, tmp_path):
    write("stock", 1)
    for name, value in ("wrong", "two"), ("right", 2):
        parquet.write_table(pa.table({"id": [value]}), tmp_path / f"{name}.parquet")
    browser.visit(f"{site}/data/stock")
    drop(browser, tmp_path / "wrong.parquet", tmp_path / "right.parquet")
    browser.click("Upload")
    browser.wait_for("its column 'id' is string, but the table's is int64")
    browser.wait_for("uploaded right.parquet")
    browser.wait_for("2 rows")
    assert browser.script("!!document.querySelector('a[href*=\"/stock/download\"]')")
    assert browser.violations() == []


@pytest.mark.ci
def test_an_upload_asks_before_it_takes_the_name_of_a_deleted_tag(site, browser, tmp_path):
    ddfs = DDFS()
    ddfs.tag("gone", ["raw://old"])
    ddfs.delete("gone")
    (file := tmp_path / "NOTES").write_bytes(b"no extension\nand no final newline")
    browser.visit(f"{site}/data")
    drop(browser, file)
    browser.fill("#target", "gone")
    browser.click("Upload")
    browser.wait_for("The tag gone was deleted")
    browser.click("Cancel", "dialog")
    browser.wait_for("1 of 1 not stored")
    assert not ddfs.exists("gone")
    browser.click("Upload")
    browser.click("Upload anyway", "dialog")
    browser.click("All versions")
    browser.wait_for("Revert to this")
    assert [stored.read() for stored in ddfs.pull("gone")] == [file.read_bytes()]


def test_a_scheduled_run_shows_the_file_that_it_has_skipped(site, browser, tmp_path):
    (inbox := tmp_path / "inbox").mkdir()
    parquet.write_table(pa.table({"id": [1]}), inbox / "a.parquet")
    (inbox / "b.parquet").write_bytes((inbox / "a.parquet").read_bytes()[:-9])
    (program := tmp_path / "load.py").write_text(
        f"import peerdisco\nrows = peerdisco.read('file://{inbox}', not_in='tag://inbox')\n"
        "rows.write('tag://inbox', mode='append', max_failed_inputs=0.5)\n"
    )
    schedules = connect().schedules
    schedules.add("inbox", program, cron="0 0 1 1 *")
    schedules.trigger("inbox")
    wait_until(lambda: schedules.show("inbox").skipped, "the run has ended")
    for tab in ("", "/errors"):
        browser.visit(f"{site}/jobs/{schedules.show('inbox').runs[0].name}{tab}")
        browser.until(
            r"/This run has skipped 1 file \(.*b\.parquet\)/.test(document.body.innerText)"
        )
        assert "No task has failed" not in browser.text
