"""One browser for the tests of a module."""

import pytest

from tests.browser import Browser


@pytest.fixture(scope="module")
def chromium(tmp_path_factory):
    running = Browser(tmp_path_factory.mktemp("profile"))
    yield running
    running.close()


@pytest.fixture
def browser(chromium):
    """With an empty page and no cookies. Its tests are marked `needs_extra("chromium")`."""
    chromium.emulate()
    yield chromium
    chromium.visit("about:blank")
    chromium.call("Network.clearBrowserCookies")
    chromium.errors.clear()
