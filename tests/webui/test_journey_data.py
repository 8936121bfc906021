"""What people do with data and the storage, in a real browser."""

import base64
import json
from functools import partial
from urllib.request import Request, urlopen

import pytest

from tests.webui.stored_data import drop
from tests.whole_node import WholeNode

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]

TABLE = b"customer,amount\nada,30\nben,20\n"
PIXEL = base64.b64decode(
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
)


@pytest.fixture(scope="module")
def site():
    """A node whose garbage collection takes new blobs too."""
    node = WholeNode(settings={"storage.lease_s": 0.0})
    yield f"http://{node.address}"
    node.close()


def download(browser, name):
    """The bytes behind the link of a file, and the headers."""
    links = "[...document.querySelectorAll('#files th a')]"
    link = f"{links}.find(one => one.textContent == {json.dumps(name)})"
    browser.until(link)
    with urlopen(browser.script(f"{link}.href"), timeout=60) as response:
        return response.read(), response.headers


@pytest.mark.ci
def test_people_drop_a_file_look_at_it_delete_its_tag_and_restore_it(site, browser, tmp_path):
    file = tmp_path / "июнь #1 & <b>.csv"
    file.write_bytes(TABLE)
    browser.visit(f"{site}/data")
    drop(browser, file)
    assert "in chunks" == browser.script("document.querySelector('.how').selectedOptions[0].text")
    assert browser.violations() == []
    browser.fill("#target", "sales:june")
    browser.click("Upload")
    browser.until("document.querySelector('#preview td')?.textContent == 'ada'")
    assert TABLE == download(browser, file.name)[0]

    file.write_bytes(TABLE + b"eve,5\n")
    drop(browser, file)
    browser.click("Upload")
    browser.wait_for("already in the tag")
    assert browser.violations() == []
    browser.script("document.querySelector('#queue .existing').value = 'replace'")
    browser.click("Upload")
    browser.wait_for("eve")

    browser.click("Delete")
    browser.click("Delete", "dialog")
    browser.wait_for("This tag was deleted")
    browser.visit(f"{site}/data?deleted=1")
    browser.wait_for("sales:june")
    assert browser.violations() == []
    browser.click("Restore")
    assert file.read_bytes() == download(browser, file.name)[0]


def test_people_revert_a_tag(site, browser):
    headers = {"X-Peerdisco": "1", "Content-Type": "application/json"}
    for url in ("raw://right", "raw://wrong"):
        body = json.dumps({"urls": [[url]]}).encode()
        request = Request(f"{site}/api/v1/tags/undone", body, headers, method="PUT")
        urlopen(request, timeout=60).close()
    browser.visit(f"{site}/data/undone/history")
    assert browser.violations() == []
    browser.click("Revert to this")
    browser.click("Revert to this", "dialog")
    browser.wait_for("reverted to version 1")
    browser.wait_for("raw://right")


def test_files_skipped_as_duplicates_in_one_tag_can_be_uploaded_to_another(site, browser, tmp_path):
    paths = [tmp_path / name for name in ("a.txt", "b.txt")]
    for path in paths:
        path.write_text("new\n")
        address = f"{site}/api/v1/tags/taken/files?name={path.name}"
        urlopen(Request(address, b"old\n", {"X-Peerdisco": "1"}), timeout=60).close()

    def choose_for_the_taken_tag():
        browser.visit(f"{site}/data")
        browser.script("document.querySelector('#chosen').onclick = () => !(window.asked = true)")
        browser.click("Choose files")
        assert browser.script("window.asked")
        field = browser.call("Runtime.evaluate", expression="document.querySelector('#chosen')")
        files = list(map(str, paths))
        browser.call("DOM.setFileInputFiles", files=files, objectId=field["result"]["objectId"])
        browser.wait_for("2 files, 8 B")
        browser.fill("#target", "taken")
        browser.click("Upload")
        browser.wait_for("2 of 2 not stored")

    choose_for_the_taken_tag()
    assert browser.violations() == []
    browser.fill("#target", "free")
    browser.click("Upload")
    assert [b"new\n"] * 2 == [download(browser, path.name)[0] for path in paths]

    choose_for_the_taken_tag()
    browser.script("document.querySelector('#all select').focus()")
    browser.press("r")
    browser.click("Upload")
    assert [b"new\n"] * 2 == [download(browser, path.name)[0] for path in paths]


def test_a_cancelled_upload_stores_nothing_and_can_be_repeated(site, browser, tmp_path):
    (file := tmp_path / "slow.bin").write_bytes(bytes(4 << 20))
    browser.visit(f"{site}/data")
    drop(browser, file)
    browser.fill("#target", "cancelled")
    speed = partial(
        browser.call, "Network.emulateNetworkConditions", offline=False, latency=0,
        downloadThroughput=-1,
    )  # fmt: skip
    browser.call("Network.enable")
    try:
        speed(uploadThroughput=50_000)
        browser.click("Upload")
        browser.until("document.querySelector('#queue progress').value > 0")
        browser.click("Cancel")
        browser.wait_for("1 of 1 not stored")
    finally:
        speed(uploadThroughput=-1)
        browser.call("Network.disable")
    with urlopen(f"{site}/api/v1/tags?prefix=cancelled", timeout=60) as response:
        assert json.load(response)["names"] == []
    browser.click("Upload")
    assert file.read_bytes() == download(browser, file.name)[0]
    browser.wait_for("1 of 3")
    assert browser.violations() == []


def test_a_folder_is_stored_with_its_paths_and_nothing_in_it_is_run(site, browser, tmp_path):
    script = "<script>window.ran = true</script>"
    files = {
        "site/page.html": f"<html>{script}".encode(),
        "site/logo.svg": f'<svg xmlns="http://www.w3.org/2000/svg">{script}</svg>'.encode(),
        "site/more/empty.txt": b"",
        "site/more/dot.png": PIXEL,
    }
    (tmp_path / "site/more").mkdir(parents=True)
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    browser.visit(f"{site}/data")
    drop(browser, tmp_path / "site")
    browser.fill("#target", "site")
    browser.click("Upload")
    for name, content in files.items():
        stored, headers = download(browser, name)
        assert content == stored
        assert headers["Content-Disposition"].startswith("attachment")
        assert "sandbox" in headers["Content-Security-Policy"]
    with urlopen(f"{site}/api/v1/tags/site/files", timeout=60) as response:
        ids = {file["name"]: file["id"] for file in json.load(response)["files"]}
    for name in ("site/page.html", "site/logo.svg"):
        browser.visit(f"{site}/data/site?file={ids[name]}")
        browser.wait_for(script)
        assert not browser.script("window.ran")
    browser.visit(f"{site}/data/site?file={ids['site/more/dot.png']}")
    browser.until("document.querySelector('#preview img')?.naturalWidth == 1")


def test_people_collect_garbage_and_set_a_quota(site, browser, tmp_path):
    urlopen(Request(f"{site}/api/v1/blobs", b"x" * 7000, {"X-Peerdisco": "1"}), timeout=60).close()
    browser.visit(f"{site}/storage")
    browser.click("Dry run")
    browser.wait_for("some copies would be removed")
    browser.click("Collect")
    browser.click("Collect", "dialog")
    browser.wait_for("Moved to the trash")
    browser.click("Repair now")
    browser.wait_for("All nodes are looking for missing copies")
    browser.click("Scrub now")
    browser.wait_for("1 of 1 node finished")
    browser.fill("#quota [name=name]", "small:")
    browser.fill("#gigabytes", "0.001")
    browser.click("Set quota")
    browser.wait_for("0 B of 1.0 MB")
    assert browser.violations() == []

    (tmp_path / "large.bin").write_bytes(bytes(30 << 20))
    browser.visit(f"{site}/data")
    drop(browser, tmp_path / "large.bin")
    browser.fill("#target", "small:one")
    browser.click("Upload")
    browser.until("document.querySelector('.outcome.bad')?.textContent.includes('quota')")
    browser.visit(f"{site}/storage")
    browser.click("Remove")
    browser.click("Remove", "dialog")
    browser.wait_for("No quotas")


def test_a_quota_counts_an_uploaded_tag_once_and_refuses_a_stray_space(site, browser, tmp_path):
    browser.visit(f"{site}/storage")
    browser.script("document.querySelector('#quota select').value = 'owner'")
    browser.fill("#quota [name=name]", "ann ")
    browser.fill("#quota [name=tags]", "2")
    browser.click("Set quota")
    browser.wait_for("remove the spaces around it")
    browser.script("document.querySelector('#quota select').value = 'prefix'")
    browser.fill("#quota [name=name]", "two:")
    browser.click("Set quota")
    browser.wait_for("0 of 2")
    (file := tmp_path / "a.txt").write_text("a\n")
    for tag, outcome in ("a", "History"), ("b", "History"), ("c", "2 of 2 tags used"):
        browser.visit(f"{site}/data")
        drop(browser, file)
        browser.fill("#target", f"two:{tag}")
        browser.click("Upload")
        browser.wait_for(outcome)
