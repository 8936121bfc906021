"""Writes the daemon's log to standard error as text or JSON, and keeps recent lines in memory."""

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

from peerdisco.host.log_output import QueuedHandler
from peerdisco.machine import LogLine
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.terminal import escape_line, escape_text

RATE_LIMIT_S = 60.0
RECENT_LINES_MAX = 1000
RECENT_CHARACTERS_MAX = 2000
"""The number of characters kept in memory of a message's start, and of a traceback's end."""
NAMES_MAX = 4096

_NODE_ID = re.compile(r"(?<!\bid=)(?<![\w/.-])[a-z2-7]{32}(?![\w/])")
_EVENT = re.compile(r"(?:event=)?(\S*)")
_SECRET = re.compile(
    r"\bpdc?\d\.[a-z2-7]{24}\.[^\s@]+"  # a join token or a client string
    r"|(?<=://)[^/\s]+(?=@)"  # credentials in a URL
    r"|(?P<kept>\bBearer |(?i:token|secret|password|signature|sig|credential)=)[^\s&]+"
)


def set_up_logging(level: str, log_format: str = "text", node: str = "-") -> HostLog:
    """Send all logging to standard error, labelling each line with the node name `node`."""
    log = HostLog(node, as_json=log_format == "json", timestamps=not _is_journal(sys.stderr))
    logging.basicConfig(level=level.upper(), handlers=[log.handler])
    logging.captureWarnings(capture=True)
    logging.getLogger("asyncio").setLevel(logging.WARNING)
    logging.getLogger("asyncio").addFilter(_is_not_a_second_close)
    logging.getLogger("asyncio").addFilter(RateLimit("socket.accept() out of system resource"))
    logging.getLogger("aiohttp.server").addFilter(_is_worth_logging)
    return log


class HostLog(logging.Formatter):
    """A log formatter that also keeps the most recent lines. It implements `Log` for real nodes.

    It masks secrets, and replaces node IDs with names.

    Args:
        timestamps: False to omit the time from text lines, because journald adds its own.

    Attributes:
        handler: Writes the formatted lines to standard error.
    """

    def __init__(self, node: str, *, as_json: bool = False, timestamps: bool = True) -> None:
        super().__init__()
        self._node = node
        self._as_json = as_json
        self._timestamps = timestamps
        self._names: BoundedDict[str, str] = BoundedDict(NAMES_MAX)
        self._recent: deque[LogLine] = deque(maxlen=RECENT_LINES_MAX)
        self.handler = QueuedHandler(sys.stderr)
        self.handler.setFormatter(self)

    def count_dropped(self) -> int:
        return self.handler.dropped_lines

    def recent(self) -> Sequence[LogLine]:
        return tuple(self._recent)

    def name_node(self, node: str, name: str) -> None:
        self._names[node] = name

    def format(self, record: logging.LogRecord) -> str:
        message = _NODE_ID.sub(self._look_up_name, _mask_secrets(record.getMessage()))
        trace = _mask_secrets(self.formatException(record.exc_info)) if record.exc_info else ""
        line = LogLine(
            at=record.created,
            level=record.levelname.lower(),
            logger=record.name,
            message=message,
            traceback=trace,
        )
        limit = RECENT_CHARACTERS_MAX
        self._recent.append(replace(line, message=message[:limit], traceback=trace[-limit:]))
        return self._format_json(line) if self._as_json else self._format_text(line)

    def _look_up_name(self, node_id: re.Match[str]) -> str:
        return self._names.get(node_id[0]) or node_id[0]

    def _format_text(self, line: LogLine) -> str:
        timestamp = f"{_format_time(line)} " if self._timestamps else ""
        text = f"{timestamp}{line.level.upper():7} {self._node} {line.logger} {line.message}"
        # Without escaping, a newline in an untrusted name could forge another log line.
        return "\n".join(filter(None, (escape_line(text), escape_text(line.traceback))))

    def _format_json(self, line: LogLine) -> str:
        event = _EVENT.match(line.message)
        fields = {
            "time": _format_time(line),
            "level": line.level,
            "node": self._node,
            "logger": line.logger,
            "event": event[1] if event else "",
            "message": line.message,
        }
        if line.traceback:
            fields["traceback"] = line.traceback
        return json.dumps(fields)


def _format_time(line: LogLine) -> str:
    """Return the line's time in RFC 3339 format, in the local time zone."""
    return datetime.fromtimestamp(line.at, UTC).astimezone().isoformat(timespec="milliseconds")


def _mask_secrets(text: str) -> str:
    """Replace tokens and passwords with asterisks, since a library's error may quote them."""
    return _SECRET.sub(lambda match: f"{match['kept'] or ''}***", text)


class RateLimit(logging.Filter):
    """Limits the log messages that start with `prefix` to one per `RATE_LIMIT_S`."""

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
    """Return True if the stream is connected to systemd's journal."""
    try:
        status = os.fstat(stream.fileno())
    except OSError:  # the stream has no descriptor
        return False
    # A service's child processes inherit the variable even if their output is redirected.
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def _is_not_a_second_close(record: logging.LogRecord) -> bool:
    """Filter the log: return False for asyncio's harmless error about a second close.

    asyncio logs that error when it closes a connection twice.

    CPython closes a transport twice if a protocol closes it when writing resumes
    (python/cpython#156512, fixed in releases since autumn 2026).
    """
    error = record.exc_info[1] if record.exc_info else None
    if not isinstance(error, AttributeError) or error.obj is not None:
        return True
    frames = traceback.walk_tb(error.__traceback__)
    return all(frame.f_code.co_name != "_call_connection_lost" for frame, _ in frames)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Return False for the two kinds of aiohttp errors that should not be logged.

    One is a malformed HTTP request, with which any client could flood the log. The other is a bug
    in aiohttp 3, which completes an already cancelled future during shutdown. Exceptions from our
    handlers are logged elsewhere.
    """
    error = record.exc_info[1] if record.exc_info else None
    if isinstance(error, asyncio.InvalidStateError):
        return record.msg != "Unhandled exception"
    return not isinstance(error, HttpProcessingError)
