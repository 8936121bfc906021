"""Errors and events keep only the parts that no user's code has produced."""

import pytest

from peerdisco.spec.reports.safe_texts import HIDDEN, redact_error, redact_event, redact_traceback

pytestmark = pytest.mark.quick

FRAME = 'Traceback:\n  File "/home/ann/load.py", line 7, in load\n    log_in("S3cret")\n'


@pytest.mark.parametrize(
    ("event", "shown"),
    [
        ("MSG: [map:0] ValueError: S3cret", "MSG: [map:0] ?"),
        ("MSG: [map:0] Stage S3cret", "MSG: [map:0] ?"),
        ("WARNING: [map:3] KeyError: 'S3cret' (in a.csv)", "WARNING: [map:3] KeyError: ?"),
        ("FATAL: [map:0] S3cret: access denied", "FATAL: [map:0] ?"),
        ("ERROR: S3cret", "ERROR: ?"),
        ("ERROR: [S3cret:1] failed", "ERROR: ?"),
        ("ERROR: psycopg.OperationalError: a\nS3cret", "ERROR: psycopg.OperationalError: ?"),
        ("ERROR: load.py exited with status 1: S3cret", "ERROR: load.py exited with status 1: ?"),
        (
            "WARNING: item 4 has no value: OSError: S3cret",
            "WARNING: item 4 has no value: OSError: ?",
        ),
        (
            "ERROR: `login S3cret` exited with status 3: no",
            "ERROR: a command exited with status 3: ?",
        ),
        ("ERROR: cannot open file:///data/a.csv: No such file or directory", None),
        ("WARNING: a call warns: S3cret", "WARNING: a call warns: ?"),
        ("A message of a later release about S3cret", "?"),
        ("WARNING: [map:0] the worker process was killed by SIGSEGV", None),
        ("WARNING: [reduce:1] lost: node lost", None),
        ("ERROR: the task exceeded its time limit of 2.5 s", None),
        ("ERROR: tag 'logs:june' does not exist", None),
        ("ERROR: KeyError", None),
        ("DONE: [map:0] Task finished in 0.012 s", None),
        ("Stage map scheduled with 2 tasks", None),
        ("Killed by ann@laptop", None),
    ],
)
def test_an_event_keeps_only_its_safe_parts(event, shown):
    expected = shown.replace("?", HIDDEN) if shown else event
    assert redact_event(event) == expected
    assert redact_event(expected) == expected


def test_any_class_is_shown_if_a_traceback_proves_that_it_is_one():
    assert redact_error("shop.Denied: S3cret") == HIDDEN
    assert redact_error("shop.Denied: S3cret", FRAME) == f"shop.Denied: {HIDDEN}"
    assert redact_traceback(FRAME) == '  File "load.py", line 7\n'
