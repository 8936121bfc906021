"""All pages agree about the copies of files, and report their faults, in a real browser."""

import io
import logging
import shutil

import pytest
from msgspec.structs import replace

from peerdisco import DDFS
from peerdisco.node.recovery import probes
from peerdisco_common.rest.messages import Lack
from peerdisco_dht.blobs import blob_store
from tests.webui.stored_data import drop
from tests.whole_node import two_nodes

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]

DATA = b"some rows\n" * 50_000


@pytest.fixture(scope="module")
def pair():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(probes, "ROUND_S", 1.0)
        patch.setattr(probes, "TIMEOUT_S", 1.0)
        with two_nodes() as nodes:
            DDFS(nodes[0].address).push("rows", [(io.BytesIO(DATA), "rows.bin")], durability="all")
            yield nodes


def test_a_scrub_reports_the_copy_that_it_has_replaced(pair, browser):
    files = (pair[1].directory / blob_store.BLOBS).rglob("*")
    copy = next(file for file in files if file.is_file() and file.stat().st_size >= len(DATA))
    copy.chmod(0o600)
    with copy.open("r+b") as file:
        file.write(b"rot")
    browser.visit(f"http://{pair[0].address}/storage")
    browser.click("Scrub now")
    browser.wait_for("node-b: the scrub found 1 damaged copy, which was replaced.")


def test_no_page_claims_all_copies_while_the_nodes_check(pair, browser, monkeypatch):
    cluster = pair[0].node.api.cluster
    facts = replace(pair[0].do(cluster.status), copies=-1, lacking=(Lack(what="still checking"),))
    monkeypatch.setattr(cluster, "status", lambda: facts)
    for path in ("", "storage"):
        browser.visit(f"http://{pair[0].address}/{path}")
        browser.until(r"/Copies of everything:?\schecking/.test(document.body.innerText)")


def test_a_folder_that_refuses_writes_is_reported_everywhere(pair, browser, tmp_path, caplog):
    caplog.set_level(logging.INFO, "peerdisco")
    site = f"http://{pair[0].address}"
    folder = pair[1].directory / blob_store.SPOOL
    shutil.rmtree(folder, ignore_errors=True)
    folder.touch()
    browser.visit(f"{site}/storage")
    browser.wait_for("node-b is faulty, so its copies do not count: its folder")
    assert "Copies of everything: 1 of 3" in browser.text
    assert browser.violations() == []
    browser.visit(f"{site}/data/rows")
    browser.wait_for("Copies\n1 of 3")
    (file := tmp_path / "more.bin").write_bytes(DATA[::-1])
    browser.visit(f"http://{pair[1].address}/data/rows")
    drop(browser, file)
    browser.click("Upload")
    browser.wait_for("this node cannot use its data directory")
    browser.visit(f"{site}/")
    assert "Copies of everything\n1 of 3" in browser.text
    browser.wait_for("node-b is faulty: its folder")
    folder.unlink()
    browser.wait_for("node-b is no longer faulty")
    assert any(message.startswith("node_mended") for message in caplog.messages)
