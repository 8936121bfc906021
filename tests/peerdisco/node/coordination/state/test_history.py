"""What a job tells: each kind of event has room of its own, and what was left out is counted."""

import pytest

from peerdisco.node.coordination import JobPhase, JobStatus
from peerdisco.node.coordination.state.history import (
    EVENTS_MAX,
    MORE_WARNINGS,
    PRINTED_MAX,
    WARNINGS_MAX,
    JobHistory,
    number_events,
)
from peerdisco.node.coordination.state.status_messages import Event
from peerdisco.spec.writing.column_orders import order_of

pytestmark = pytest.mark.ci


def test_a_print_loop_pushes_out_neither_events_nor_warnings():
    history = JobHistory()
    history.add_event(1.0, "", "New job initialized!")
    history.warn(1.0, ("a.txt is not UTF-8",), "n0")
    history.add_printed(2.0, "map:0", map(str, range(PRINTED_MAX + 50)), "n0")
    history.add_event(3.0, "", "READY")
    events = history.list_all()
    first, second, *lines, last = [(event.number, event.message) for event in events]
    assert [(1, "New job initialized!"), (2, "WARNING: a.txt is not UTF-8")] == [first, second]
    assert (PRINTED_MAX + 53, "READY") == last
    assert [n + 3 for n in range(50, PRINTED_MAX + 50)] == [number for number, _ in lines]
    assert "MSG: [map:0] 50" == lines[0][1]


def test_warnings_are_deduplicated_and_their_overflow_is_reported():
    history = JobHistory()
    for task in range(3):
        history.warn(1.0, [f"file {n}" for n in range(WARNINGS_MAX + task)], f"n{task}")
    messages = [event.message for event in history.list_all()]
    assert [f"WARNING: file {n}" for n in range(WARNINGS_MAX)] + [MORE_WARNINGS] == messages


def test_events_are_bounded():
    history = JobHistory()
    for number in range(EVENTS_MAX + 5):
        history.add_event(1.0, "", str(number))
    assert EVENTS_MAX == len(history.events)
    assert EVENTS_MAX + 5 == history.events_total == history.events[-1].number


def test_events_of_the_first_release_are_numbered_by_position():
    events = (Event(1.0, "", "a"), Event(1.0, "", "b"), Event(1.0, "", "c", 9))
    status = JobStatus("j", "me", JobPhase.ACTIVE, 1, events=events, events_total=9)
    assert [7, 8, 9] == [number for number, _ in number_events(status)]


def test_a_warning_about_other_lines_of_the_same_file_is_the_same_warning():
    """Each task reads a part of it."""
    history = JobHistory()
    history.warn(1.0, ("log-1: line 5 is not valid UTF-8",), "n0")
    history.warn(
        2.0, ("log-1: line 70 is not valid UTF-8", "log-2: line 5 is not valid UTF-8"), "n1"
    )
    assert [event.message.partition(" is")[0] for event in history.warnings] == [
        "WARNING: log-1: line 5",
        "WARNING: log-2: line 5",
    ]


def test_columns_in_another_order_than_an_earlier_task_had_are_a_warning():
    history = JobHistory()
    for columns, count in (("kxy", 0), ("xky", 0), ("kyx", 1), ("yxk", 1)):
        history.compare_orders(1.0, [order_of("sales", ["k"], columns)], "n0")
        assert count == len(history.list_all())
    assert "the columns x, y of 'sales' in different orders" in history.list_all()[0].message
