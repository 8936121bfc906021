"""One browser for the tests of this folder."""

from pathlib import Path

import pytest

from tests.browser import Browser

_running = []


@pytest.fixture
def browser(tmp_path_factory):
    """With an empty page and no cookies. Its tests are marked `needs_extra("chromium")`."""
    if not _running:
        _running.append(Browser(tmp_path_factory.mktemp("profile")))
    (chromium,) = _running
    chromium.emulate()
    yield chromium
    chromium.visit("about:blank")
    chromium.call("Network.clearBrowserCookies")
    chromium.errors.clear()


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(nextitem):
    if _running and (nextitem is None or nextitem.path.parent != Path(__file__).parent):
        _running.pop().close()


def pytest_sessionfinish():
    """A run may end early."""
    if _running:
        _running.pop().close()
