"""People add machines from the page, in a real browser: over real sshd, and by hand."""

import re
import shutil
import sys
import sysconfig
from dataclasses import replace
from pathlib import Path

import pytest

from peerdisco import connect
from peerdisco.host.own_client import CLIENT_PATH
from tests.browser import Browser
from tests.ssh_hosts import QUICK, network, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.needs_extra("chromium", "curl"),
]

URL = "https://10.77.0.1:8989"
LINES = "document.querySelector('#by-lines .lines code').textContent"


def keep_one_extra(folder):
    """Put metadata there by which only a small extra is sent: all have hundreds of megabytes."""
    (installed,) = Path(sysconfig.get_path("purelib")).glob("peerdisco-*.dist-info")
    file = shutil.copytree(installed, folder / installed.name) / "METADATA"
    others = r"(?m)^Requires-Dist: .*extra == (?!.fsspec).*\n"
    file.write_text(re.sub(others, "", file.read_text(encoding="utf-8")), encoding="utf-8")


@pytest.fixture(scope="module")
def net(tmp_path_factory):
    """A node on the operator's machine, with an open port and a key for other machines."""
    with network(tmp_path_factory.mktemp("net")) as made:
        keep_one_extra(made.operator.folder / "site")
        made.operator.start(
            sys.executable, "-m", "peerdisco", "--data", "/srv/data", "--http", "0.0.0.0:8989",
            "--advertise", "10.77.0.1", "--deploy-key", made.key, "--deploy-hosts", "ada@node?",
            *QUICK, PYTHONPATH="/srv/site",
        )  # fmt: skip
        until((made.operator.folder / "data" / CLIENT_PATH).exists)
        yield made


@pytest.fixture(scope="module")
def remote(net, tmp_path_factory):
    """A browser on that network, which has logged in."""
    enter = ["nsenter", "--target", str(net.operator.pid), "--net"]
    browser = Browser(tmp_path_factory.mktemp("profile"), enter)
    try:
        browser.call("Security.setIgnoreCertificateErrors", ignore=True)
        browser.visit(f"{URL}/nodes/add")
        browser.fill("#token", (net.operator.folder / "data" / CLIENT_PATH).read_text().strip())
        browser.click("Log in")
        browser.wait_for("Over ssh")
        yield browser
    finally:
        browser.close()


def add(browser, name):
    browser.fill("#host", name)
    browser.click("Add")


def test_a_machine_is_added_by_its_name(net, remote):
    host = net.add_host(known=False)
    remote.visit(f"{URL}/")
    remote.click("Add a machine")
    add(remote, f"root@{host.name}")
    remote.wait_for("this node deploys only to ada@node?")

    keys = host.folder / "authorized_keys"
    keys.rename(host.folder / "later")
    add(remote, host.name)
    remote.wait_for(host.fingerprint)
    remote.click("It matches: continue")
    remote.wait_for("needs Python and an ssh server")
    assert remote.violations() == []

    (host.folder / "later").rename(keys)
    remote.click("Try again")
    until(lambda: "Show the node" in remote.text, 300, pause_s=0.5)
    remote.wait_for(f"{host.name} has joined the cluster")
    assert remote.script("document.querySelectorAll('.steps [data-state=done]').length") == 4


def test_a_machine_without_an_index_is_added_with_the_shown_shell_commands(net, remote):
    host = net.add_host()
    remote.visit(f"{URL}/nodes/add")
    remote.click("Show the lines")
    remote.wait_for("can join until")
    assert "has joined the cluster" not in remote.text
    lines = remote.script(LINES)

    other_key = lines.replace(lines.partition("sha256//")[2][:8], "A" * 8)
    refused = host.run("sh", "-c", f"cd\n{other_key}", check=False)
    assert "does not match pinned public key" in refused.stderr

    host.start("sh", "-c", f"cd\n{lines}")
    until(lambda: f"{host.name} has joined the cluster" in remote.text, 300, pause_s=0.5)
    assert remote.violations() == []
    assert "peerdisco" in host.run("/srv/root/.local/bin/peerdisco", "version").stdout


def test_the_browser_saves_the_installer_of_a_node_on_loopback(
    whole_node, browser, tmp_path, monkeypatch
):
    async def small():
        yield b"the build"

    tokens = connect(whole_node.address).tokens
    installer = next(one for one in whole_node.node.api.routes() if "installer" in one.path)
    machine = replace(whole_node.node.machine, pack_installer=small)
    monkeypatch.setattr(installer.handler.__self__, "_machine", machine)
    browser.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    browser.visit(f"http://{whole_node.address}/nodes/add")
    assert "--offer pages-key" in browser.text
    assert tokens.list().tokens == ()

    browser.click("Show the lines")
    browser.click("Download peerdisco.pyz")
    until((tmp_path / "peerdisco.pyz").exists)
    assert (tmp_path / "peerdisco.pyz").read_bytes() == b"the build"
    assert browser.script(LINES).startswith("python3 peerdisco.pyz --join pd1.")
    assert browser.violations() == []

    (token,) = tokens.list().tokens
    tokens.revoke(token.id)
    browser.click("Download peerdisco.pyz")
    browser.wait_for("has been revoked")
