"""Text of others is shown on terminals and in logs without control characters taking effect."""

import io
import logging
import os
import pty
import subprocess
import sys

import pytest

from peerdisco.client.errors import JobError
from peerdisco.host.logs import RATE_LIMIT_S, HostLog, RateLimit
from peerdisco_common.terminal import EscapingStream, escape_line, escape_text, unguarded_terminal

pytestmark = pytest.mark.ci

TITLE = "\x1b]0;TITLE\x07"


@pytest.mark.quick
def test_a_text_keeps_its_lines_and_letters():
    text = "first\tcolumn\r\nJosé 北京 👩‍🚀\n"
    assert escape_text(text) == text
    assert escape_text(f"{TITLE}\x9b2J\rover") == r"\x1b]0;TITLE\x07\x9b2J\rover"


@pytest.mark.quick
def test_a_cell_is_one_line():
    assert escape_line("me\nforged\tready") == r"me\nforged\tready"


@pytest.mark.quick
def test_right_to_left_marks_cannot_reverse_a_name():
    assert escape_line("\u202egpj.exe") == r"\u202egpj.exe"
    assert escape_line("שלום") == "שלום"


@pytest.mark.quick
def test_an_error_keeps_its_original_message():
    error = JobError("job", f"ValueError: {TITLE}")
    assert "\x1b" not in str(error)
    assert error.message.endswith(TITLE)


@pytest.mark.quick
@pytest.mark.parametrize("text", ["two\nlines", TITLE])
def test_a_log_event_is_one_line(text):
    record = logging.LogRecord("peerdisco", logging.INFO, "", 0, "peer=%s", (text,), None)
    line = HostLog("a").format(record)
    assert line.isprintable()


@pytest.mark.quick
def test_a_traceback_in_the_log_keeps_its_lines():
    try:
        raise ValueError(TITLE)
    except ValueError:
        record = logging.LogRecord("peerdisco", 40, "", 0, "broke", (), sys.exc_info())
    first, *trace = HostLog("a").format(record).split("\n")
    assert first.endswith("broke")
    assert trace[-1] == r"ValueError: \x1b]0;TITLE\x07"


@pytest.mark.quick
def test_a_repeated_event_is_logged_once_a_minute():
    seldom, told = RateLimit("no descriptor"), []
    for second in range(int(2 * RATE_LIMIT_S)):
        record = logging.LogRecord("asyncio", 40, "", 0, "no descriptor left", (), None)
        record.created = 1e9 + second
        told.append(seldom.filter(record))
    assert [0, RATE_LIMIT_S] == [second for second, passed in enumerate(told) if passed]
    assert seldom.filter(logging.LogRecord("asyncio", 40, "", 0, "another", (), None))


@pytest.mark.quick
def test_programs_may_use_colours(monkeypatch):
    terminal = io.StringIO()
    monkeypatch.setattr(sys, "stdout", EscapingStream(terminal))
    print("\x1b[1mtheirs")
    with unguarded_terminal():
        print("\x1b[1mours")
    print("\x1b[1mtheirs")
    assert terminal.getvalue() == "\\x1b[1mtheirs\n\x1b[1mours\n\\x1b[1mtheirs\n"


@pytest.mark.quick
def test_control_bytes_are_escaped_even_when_written_one_at_a_time():
    terminal = io.StringIO()
    buffer = EscapingStream(terminal).buffer
    for byte in f"é{TITLE}\r\n\x9b\rover".encode() + b"\xe9":
        buffer.write(bytes([byte]))
    buffer.flush()
    assert "é\\x1b]0;TITLE\\x07\r\n\\x9b\\rover\\xe9" == terminal.getvalue()


def test_commands_print_no_control_characters():
    """The argument is part of the error message."""
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "peerdisco", "job", "submit", f"{TITLE}.py", "--peer", "x"]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs):
        os.close(theirs)
        shown = b""
        while piece := _read(ours):
            shown += piece
    os.close(ours)
    assert rb"\x1b]0;TITLE\x07" in shown
    assert TITLE.encode() not in shown


def _read(terminal):
    try:
        return os.read(terminal, 65536)
    except OSError:  # so Linux says that the other side is closed
        return b""
