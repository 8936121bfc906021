"""The lines of a daemon's log."""

import json
import logging
import sys
from datetime import datetime

import pytest

from peerdisco.host.logs import RECENT_CHARACTERS_MAX, RECENT_LINES_MAX, HostLog

pytestmark = pytest.mark.ci

NODE = "fgpuyx6w" * 4


def event(message, exc_info=None):
    return logging.LogRecord("peerdisco.part", logging.WARNING, "", 0, message, (), exc_info)


def test_a_line_has_the_full_time_and_the_name_of_its_node():
    record = event("hello")
    when, *rest = HostLog("ada").format(record).split()
    assert rest == ["WARNING", "ada", "peerdisco.part", "hello"]
    assert datetime.fromisoformat(when).tzinfo is not None
    assert datetime.fromisoformat(when).timestamp() == pytest.approx(record.created, abs=0.01)


def test_json_is_one_line_also_with_a_traceback():
    try:
        raise ValueError("two\nlines")
    except ValueError:
        line = HostLog("ada", as_json=True).format(event("event=broke job=a\nb", sys.exc_info()))
    fields = json.loads(line)
    assert line.isprintable()
    assert [fields[key] for key in ("level", "node", "event")] == ["warning", "ada", "broke"]
    assert fields["traceback"].endswith("ValueError: two\nlines")


def test_other_nodes_are_called_by_their_names():
    log = HostLog("ada")
    log.name_node(NODE, "bob")
    line = log.format(event(f"moved id={NODE} voters={NODE},{'a' * 32}"))
    assert line.endswith(f"moved id={NODE} voters=bob,{'a' * 32}")


@pytest.mark.parametrize(
    "text",
    [
        f"pd1.{'a' * 24}.s3cret@host:8990",
        f"pdc1.{'a' * 24}.s3cret@host:8989",
        "http://:s3cret@host:8989",
        "Authorization: Bearer s3cret",
        "https://host/file?X-Amz-Signature=s3cret&b=1",
    ],
)
def test_no_token_is_written_or_kept(text):
    log = HostLog("ada")
    line = log.format(event(f"failed error={text}", (ValueError, ValueError(text), None)))
    assert "s3cret" not in line + repr(log.recent())


def test_only_the_latest_lines_are_kept():
    log = HostLog("ada")
    for number in range(RECENT_LINES_MAX):
        log.format(event(str(number)))
    log.format(event("x" * 2 * RECENT_CHARACTERS_MAX))
    first, *_, last = log.recent()
    assert (first.message, last.message) == ("1", "x" * RECENT_CHARACTERS_MAX)
