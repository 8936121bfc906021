"""Which constants of a job count as the current time or as a random UUID."""

import time
import uuid
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from peerdisco.client.runs.constants import find_constants
from peerdisco.client.runs.current import Attempt
from peerdisco.client.runs.volatile import VolatileValues

pytestmark = pytest.mark.quick


@pytest.fixture
def attempt():
    return Attempt("run", 1, "", "", "", "/folder", (), time.time() - 100, 0.0, "")


@pytest.fixture
def volatile(attempt, monkeypatch):
    for name in ("uuid1", "uuid4"):
        monkeypatch.setattr(uuid, name, getattr(uuid, name))
    volatile = VolatileValues(attempt)
    volatile.watch_uuids(lambda: False)
    return volatile


@pytest.mark.parametrize(
    "compute",
    [
        lambda: datetime.now(UTC),
        lambda: datetime.now(UTC).astimezone().replace(tzinfo=None) - timedelta(days=7),
        lambda: f"created < '{datetime.now(UTC)}'",
        lambda: time.strftime("load-%Y%m%d-%H%M%S"),
        lambda: f"load_{int(time.time())}",
        lambda: SimpleNamespace(started=time.time()),
        time.time_ns,
        lambda: ['File "/folder/load.py", line 3'],
        lambda: [{"id": uuid.uuid4()}],
        lambda: f"batch-{uuid.uuid4().hex[:8]}",
    ],
)
def test_a_changing_value_is_found_unless_it_was_recorded(attempt, volatile, compute):
    constants = find_constants({"items": compute()}, attempt)
    assert volatile.find(constants)
    volatile.accept(constants)
    assert not volatile.find(constants)


def test_repeatable_values_are_not_suspected(attempt, volatile):
    run_time = datetime.fromtimestamp(attempt.time, UTC)
    values = [run_time, run_time - timedelta(days=1), f"{run_time:%Y-%m-%d %H:%M}", attempt.time]
    values += [datetime.now(UTC).date(), datetime.max.replace(tzinfo=UTC), 10**400]
    values += ["8b1f3c52-7d0e-4a69-9c35-2f6e1d7a4b08", "2026-13-45 99:99", float("nan")]
    assert not volatile.find(find_constants({"params": values}, attempt))
