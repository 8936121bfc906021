"""Programs, scripts and clients that were written for the last release find all that they name."""

import json
from pathlib import Path

import pytest

from tests.released.interface import describe, lost

pytestmark = pytest.mark.ci

RECORD = Path(__file__).with_name("interface.json")
"""What `describe` returned for the last release."""


def test_every_released_name_and_parameter_still_exists(whole_node) -> None:
    pytest.importorskip("duckdb")
    released = json.loads(RECORD.read_text())
    now = describe(whole_node.app())
    gone = [name for name in released if name not in now]
    changed = {name: lost(released[name], now[name]) for name in released if name in now}
    assert ([], {}) == (gone, {name: what for name, what in changed.items() if what})
    kinds = [name.split()[0] for name in released]
    assert all(kind in kinds for kind in ("$", "GET", "POST", "peerdisco.Job.run"))


@pytest.mark.parametrize(
    ("now", "what"),
    [
        ("self, tag, urls=, more=, *, update=, new=", []),
        ("self, tag, urls=, **options", []),
        ("self, urls=, tag, *, update=", ["tag has moved", "urls has moved"]),
        ("self, tag, urls, *, update=", ["urls can no longer be left out"]),
        ("self, tag, urls=", ["update is gone"]),
        ("self, tag, urls=, *, update=, new", ["new is new and has to be given"]),
    ],
)
def test_a_signature_may_only_grow(now: str, what: list[str]) -> None:
    assert what == lost("self, tag, urls=, *, update=", now)
