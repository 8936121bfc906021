"""A real browser on another machine. Hosts are network namespaces on one switch."""

import os
import subprocess
import sys
from collections.abc import Callable

import pytest

from peerdisco.host.own_client import CLIENT_PATH
from peerdisco_sim.real.abilities import find_abilities
from peerdisco_sim.real.namespaces import PREFIX, Switch
from tests.browser import Browser

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium", "ip", "nft")]

Until = Callable[..., None]


@pytest.fixture(scope="module")
def hosts():
    """The machines of the node and of the user."""
    if reason := find_abilities().no_network:
        pytest.skip(f"this machine makes no network namespaces: {reason}")
    switch = Switch(f"{PREFIX}{os.getpid()}-web")
    try:
        switch.open()
        yield switch.add(), switch.add()
    finally:
        switch.close()


class Node:
    """A node that every machine on its network can reach."""

    def __init__(self, host, root):
        self.host = host
        self.url = f"https://{host.address}:8989"
        self._data = root / "data"
        self._log = root / "log"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self):
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [
                    *self.host.enter(), sys.executable, "-m", "peerdisco",
                    "--data", str(self._data), "--http", "0.0.0.0:8989",
                    "--listen", f"{self.host.address}:8990", "--advertise", self.host.address,
                ],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip

    def link(self):
        """The output of `peerdisco token create --web` on that machine."""
        client = (self._data / CLIENT_PATH).read_text().strip()
        command = [sys.executable, "-m", "peerdisco", "token", "create", "--web"]
        done = subprocess.run(
            [*self.host.enter(), *command],
            env={**os.environ, "PEERDISCO": client}, capture_output=True, timeout=60, check=True,
        )  # fmt: skip
        return done.stdout.decode().strip()

    @property
    def log(self):
        return self._log.read_text()

    def stop(self):
        if self._process is not None:
            self._process.terminate()
            self._process.wait(20)


@pytest.fixture
def node(hosts, tmp_path, until):
    node = Node(hosts[0], tmp_path)
    node.start()
    try:
        until(lambda: "Use:" in node.log, "the node is ready")
        yield node
    finally:
        node.stop()


@pytest.fixture
def browser(hosts, tmp_path):
    browser = Browser(tmp_path / "profile", hosts[1].enter())
    try:
        yield browser
    finally:
        browser.close()


def pass_warning(browser):
    """Accept the warning about the certificate, as a user would."""
    proceed = "document.getElementById('proceed-link')"
    browser.until(proceed)  # and the page has loaded: until then, the link does nothing
    browser.script(f"document.getElementById('details-button').click(); {proceed}.click()")


def test_a_browser_warns_of_the_certificate_once(node, browser, until):
    browser.open(f"{node.url}/")
    pass_warning(browser)
    until(lambda: "peerdisco token create" in browser.text, "the node answers")
    node.stop()
    node.start()
    until(lambda: "Use:" in node.log, "the node is ready again")
    browser.open(f"{node.url}/jobs")
    until(lambda: "peerdisco token create" in browser.text, "the node answers without a warning")
    assert browser.address == f"{node.url}/jobs"


def test_a_login_link_works_on_another_machine(node, browser, until):
    link = node.link()
    assert link.startswith(f"{node.url}/login#")
    browser.open(link)
    pass_warning(browser)
    until(lambda: "Nodes alive" in browser.text, "the page of the cluster")
    assert browser.address == f"{node.url}/"
    assert "peerdisco" not in browser.script("document.cookie"), "a script can read the session"

    browser.click("Add a machine")
    browser.click("Show the lines")
    until(lambda: "--join pd1." in browser.text, "the page may change something")
    for path, words in (("/jobs", "No jobs"), ("/data", "Data"), ("/api/v1/status", "verdict")):
        browser.open(node.url + path)
        until(lambda words=words: words in browser.text, f"{path} opens")

    browser.open(link)
    until(lambda: "has already been used" in browser.text, "the link works once")
    assert browser.address == f"{node.url}/login", "the token stays in the address"
