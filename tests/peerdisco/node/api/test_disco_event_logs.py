"""Clients of Disco follow the events of a job by byte offsets."""

import pytest

from peerdisco.node.api.disco import event_logs
from peerdisco.node.api.disco.event_logs import EventLogs
from peerdisco_common.rest.jobs import EventView

pytestmark = pytest.mark.ci

JOB = ("wc@1", 1.0)


def events(*numbers):
    return [EventView(number=number, at=0.0, node="", text="x" * number) for number in numbers]


def test_offsets_stay_valid_after_the_job_drops_its_first_events():
    logs = EventLogs()
    before = bytes(logs.extend(JOB, events(1, 2, 3)))
    after = logs.extend(JOB, events(3, 4))
    assert after.startswith(before)
    assert after[len(before) :].endswith(b'"master","xxxx"]\n')
    assert (logs.find_last_number(JOB), after.count(b"\n")) == (4, 4)


def test_the_least_recently_requested_log_is_evicted(monkeypatch):
    monkeypatch.setattr(event_logs, "BYTES_MAX", 100)
    logs, jobs = EventLogs(), [(name, 1.0) for name in "abc"]
    for job in (jobs[0], jobs[1], jobs[0], jobs[2]):
        logs.extend(job, events(1))
    assert [logs.find_last_number(job) for job in jobs] == [1, 0, 1]
