"""A real browser for tests of pages."""

import base64
import contextlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

AXE = Path(sys.prefix, "node_modules/axe-core/axe.min.js")
"""`make test-all` installs it."""
WCAG = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"]
TIMEOUT_S = 60.0
FRUGAL = (
    "--kiosk",
    "--disable-extensions",
    "--disable-breakpad",
    (
        "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,InitialWebUI,"
        "WebUIReloadButton,SpareRendererForSitePerProcess,RenderDocument,BackForwardCache,"
        "OptimizationHints,MediaRouter,Translate,PaintHolding"
    ),
)
"""Its own toolbars, and a new process for each page, would take half of its CPU time."""


class Browser:
    """Chromium, controlled through a pair of pipes by its DevTools protocol.

    Args:
        profile: An empty directory.
        enter: The beginning of a command that runs the rest elsewhere.
    """

    def __init__(self, profile, enter=()):
        command_read, self._write = os.pipe()
        self._read, answer_write = os.pipe()
        ends = f"3<&{command_read} 4>&{answer_write}"
        self._process = subprocess.Popen(
            [
                *enter, "bash", "-c", f'exec "$@" {ends}', "bash",
                "chromium", "--headless=new", "--remote-debugging-pipe", "--no-sandbox",
                "--disable-gpu", "--disable-quic", "--no-first-run",
                "--disable-background-networking", "--disable-component-update",
                "--disable-sync", *FRUGAL, f"--user-data-dir={profile}", "about:blank",
            ],
            pass_fds=(command_read, answer_write), stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        )  # fmt: skip
        os.close(command_read)
        os.close(answer_write)
        self._left = b""
        self._sent = 0
        self._session = ""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        found = self.call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = found["sessionId"]
        self.errors: list[str] = []
        """Uncaught exceptions of scripts, and violations of the content security policy."""
        self.call("Log.enable")
        self.call("Runtime.enable")

    def call(self, method, **params):
        """What the browser answers to a command."""
        self._sent += 1
        message = {"id": self._sent, "method": method, "params": params}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write, json.dumps(message).encode() + b"\0")
        while (answer := self._next()).get("id") != self._sent:
            self._notice(answer.get("method"), answer.get("params"))
        assert "error" not in answer, answer
        return answer["result"]

    def _notice(self, event, params):
        if event == "Runtime.exceptionThrown":
            self.errors.append(json.dumps(params["exceptionDetails"]))
        elif event == "Log.entryAdded" and params["entry"]["source"] == "security":
            self.errors.append(params["entry"]["text"])

    def _next(self):
        while b"\0" not in self._left:
            piece = os.read(self._read, 1 << 16)
            assert piece, "the browser ended"
            self._left += piece
        message, _, self._left = self._left.partition(b"\0")
        found: dict[str, Any] = json.loads(message)
        return found

    def open(self, url):
        self.call("Page.navigate", url=url)

    def script(self, expression):
        """The value of an expression in the page, once its promise holds."""
        answer = self.call(
            "Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True
        )
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def until(self, expression):
        """Wait until the page is loaded and an expression is true in it."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            with contextlib.suppress(AssertionError):  # while one page replaces another
                if self.script(f"document.readyState == 'complete' && !!({expression})"):
                    return
            assert time.monotonic() < deadline, f"never {expression} in:\n{self.text}"
            time.sleep(0.05)

    def visit(self, url):
        """Open a page, and wait until it is loaded."""
        self.script("window.left = true")
        self.open(url)
        self.until("!window.left")

    def wait_for(self, words):
        self.until(f"document.body.innerText.includes({json.dumps(words)})")

    def click(self, label, within="body"):
        """Click a button, link or summary once one with this label is visible."""
        find = (
            f"[...document.querySelectorAll({json.dumps(f'{within} :is(button, a, summary)')})]"
            f".find(one => one.textContent.trim() == {json.dumps(label)}"
            " && one.checkVisibility() && !one.disabled)"
        )
        self.until(f"(one => one && !one.click())({find})")

    def fill(self, selector, text):
        """Type into a field, in place of its text."""
        field = f"document.querySelector({json.dumps(selector)})"
        self.until(field)
        self.script(f"{field}.focus(), {field}.select()")
        self.call("Input.insertText", text=text)

    def emulate(self, width=1440, height=900, *, dark=False):
        """Choose the size of the screen and its colour scheme."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.call("Emulation.setDeviceMetricsOverride", **size)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.call("Emulation.setEmulatedMedia", features=[scheme])

    def screenshot(self, path, *, whole=True):
        shot = self.call("Page.captureScreenshot", captureBeyondViewport=whole)
        Path(path).write_bytes(base64.b64decode(shot["data"]))

    def violations(self):
        """What breaks WCAG 2.2 AA or the width of the screen: wide and light, narrow and dark."""
        if not AXE.exists():
            pytest.skip("needs axe-core")
        if not self.script("'axe' in window"):
            self.script(f"{AXE.read_text(encoding='utf-8')}; null")
        found = []
        for width, dark in ((390, True), (1440, False)):
            self.emulate(width, dark=dark)
            found += self.script(
                f"axe.run({{runOnly: {WCAG}, resultTypes: ['violations'], preload: false}})"
                ".then(({violations}) => violations.flatMap(({id, nodes}) =>"
                f" nodes.map(node => `{width}: ${{id}}: ${{node.html}} ${{node.failureSummary}}`)))"
            )
            if (actual := self.script("document.documentElement.scrollWidth")) > width:
                found.append(f"{width}: the page is {actual} pixels wide")
        return found + self.errors

    def press(self, *keys):
        """Press keys, one after the other, where the focus is."""
        for key in keys:
            text = {"text": key} if len(key) == 1 else {}
            for kind in ("keyDown", "keyUp"):
                self.call("Input.dispatchKeyEvent", type=kind, key=key, **text)

    @property
    def text(self):
        return str(self.script("document.body?.innerText ?? ''"))

    @property
    def address(self):
        return str(self.script("location.href"))

    def close(self):
        with contextlib.suppress(AssertionError, OSError):
            self._session = ""
            self.call("Browser.close")
        self._process.wait(10)
        os.close(self._read)
        os.close(self._write)
