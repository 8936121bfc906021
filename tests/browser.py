"""A real browser for tests of pages."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from typing import Any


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
                "--disable-sync", f"--user-data-dir={profile}", "about:blank",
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

    def call(self, method, **params):
        """What the browser answers to a command."""
        self._sent += 1
        message = {"id": self._sent, "method": method, "params": params}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write, json.dumps(message).encode() + b"\0")
        while (answer := self._next()).get("id") != self._sent:
            pass
        assert "error" not in answer, answer
        return answer["result"]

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
