"""The daemon's log: text or JSON on standard error, and its latest lines in memory."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import sys
import traceback
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import TextIO

from aiohttp.http_exceptions import HttpProcessingError

from peerdisco.machine import LogLine
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.terminal import escape_line, escape_text

RATE_LIMIT_S = 60.0
RECENT_LINES_MAX = 1000
RECENT_CHARACTERS_MAX = 2000
"""How much of a message, and of the end of its traceback, is kept in memory."""
NAMES_MAX = 4096

_NODE_ID = re.compile(r"(?<!\bid=)(?<![\w/.-])[a-z2-7]{32}(?![\w/])")
_EVENT = re.compile(r"(?:event=)?(\S*)")
_SECRET = re.compile(
    r"\bpdc?\d\.[a-z2-7]{24}\.[^\s@]+"  # a join token or a client string
    r"|(?<=://)[^/\s]+(?=@)"  # credentials in a URL
    r"|(?P<kept>\bBearer |(?i:token|secret|password|signature|sig|credential)=)[^\s&]+"
)


def set_up_logging(level: str, log_format: str = "text", node: str = "-") -> HostLog:
    """Log to standard error, as the node of that name."""
    log = HostLog(node, as_json=log_format == "json", timestamps=not _is_journal(sys.stderr))
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(log)
    logging.basicConfig(level=level.upper(), handlers=[handler])
    logging.captureWarnings(capture=True)
    logging.getLogger("asyncio").setLevel(logging.WARNING)
    logging.getLogger("asyncio").addFilter(_is_not_a_second_close)
    logging.getLogger("asyncio").addFilter(RateLimit("socket.accept() out of system resource"))
    logging.getLogger("aiohttp.server").addFilter(_is_worth_logging)
    return log


class HostLog(logging.Formatter):
    """Formats each event as one line, and keeps the latest. It is the `Log` of a real machine.

    Args:
        timestamps: Whether text has the time; journald adds it itself.
    """

    def __init__(self, node: str, *, as_json: bool = False, timestamps: bool = True) -> None:
        super().__init__()
        self._node = node
        self._as_json = as_json
        self._timestamps = timestamps
        self._names: BoundedDict[str, str] = BoundedDict(NAMES_MAX)
        self._recent: deque[LogLine] = deque(maxlen=RECENT_LINES_MAX)

    def recent(self) -> Sequence[LogLine]:
        return tuple(self._recent)

    def name_node(self, node: str, name: str) -> None:
        self._names[node] = name

    def format(self, record: logging.LogRecord) -> str:
        message = _NODE_ID.sub(self._name_of, _without_secrets(record.getMessage()))
        trace = _without_secrets(self.formatException(record.exc_info)) if record.exc_info else ""
        line = LogLine(record.created, record.levelname.lower(), record.name, message, trace)
        limit = RECENT_CHARACTERS_MAX
        self._recent.append(replace(line, message=message[:limit], traceback=trace[-limit:]))
        return self._json(line) if self._as_json else self._text(line)

    def _name_of(self, node: re.Match[str]) -> str:
        return self._names.get(node[0]) or node[0]

    def _text(self, line: LogLine) -> str:
        """A line as text, escaped so that untrusted names cannot forge another line."""
        when = f"{_time(line)} " if self._timestamps else ""
        first = f"{when}{line.level.upper():7} {self._node} {line.logger} {line.message}"
        return "\n".join(filter(None, (escape_line(first), escape_text(line.traceback))))

    def _json(self, line: LogLine) -> str:
        event = _EVENT.match(line.message)
        fields = {
            "time": _time(line),
            "level": line.level,
            "node": self._node,
            "logger": line.logger,
            "event": event[1] if event else "",
            "message": line.message,
        }
        return json.dumps(fields | ({"traceback": line.traceback} if line.traceback else {}))


def _time(line: LogLine) -> str:
    """RFC 3339, in the machine's zone."""
    return datetime.fromtimestamp(line.at, UTC).astimezone().isoformat(timespec="milliseconds")


def _without_secrets(text: str) -> str:
    """Mask tokens in a text: our own events have none, but a library's error may quote one."""
    return _SECRET.sub(lambda found: f"{found['kept'] or ''}***", text)


class RateLimit(logging.Filter):
    """Passes one event with this prefix per `RATE_LIMIT_S`: asyncio logs every retry."""

    def __init__(self, prefix: str) -> None:
        super().__init__()
        self._prefix = prefix
        self._quiet_until = float("-inf")

    def filter(self, record: logging.LogRecord) -> bool:
        if not record.getMessage().startswith(self._prefix):
            return True
        if record.created < self._quiet_until:
            return False
        self._quiet_until = record.created + RATE_LIMIT_S
        return True


def _is_journal(stream: TextIO) -> bool:
    """Whether journald reads the stream.

    Child processes of a service inherit the variable too, so it has to match the stream.
    """
    try:
        about = os.fstat(stream.fileno())
    except OSError:  # not a file
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{about.st_dev}:{about.st_ino}"


def _is_not_a_second_close(record: logging.LogRecord) -> bool:
    """Filter out the harmless error from closing a connection twice.

    CPython closes a transport twice if a protocol closes it when writing resumes
    (python/cpython#156512, fixed in versions from autumn 2026 on).
    """
    error = record.exc_info[1] if record.exc_info else None
    if not isinstance(error, AttributeError) or error.obj is not None:
        return True
    frames = traceback.walk_tb(error.__traceback__)
    return all(frame.f_code.co_name != "_call_connection_lost" for frame, _ in frames)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Leave out malformed HTTP, which is refused and with which any client could fill the log.

    Also leave out an error of aiohttp 3 itself: while it stops, it completes a future that it has
    cancelled before. Exceptions of handlers are logged elsewhere.
    """
    error = record.exc_info[1] if record.exc_info else None
    if isinstance(error, asyncio.InvalidStateError):
        return record.msg != "Unhandled exception"
    return not isinstance(error, HttpProcessingError)
