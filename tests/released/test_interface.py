"""Programs, scripts and clients that were written for a release find all that they name."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.released.interface import describe, lost

pytestmark = pytest.mark.ci

RECORDS = {
    "0.1.0": "interface.json",
    "0.5.0": "interface-0.5.0.json",
    "0.6.0": "interface-0.6.0.json",
    "0.7.0": "interface-0.7.0.json",
    "0.8.0": "interface-0.8.0.json",
    "0.9.0": "interface-0.9.0.json",
}


@pytest.mark.parametrize("release", RECORDS)
def test_every_released_name_and_parameter_still_exists(whole_node, release: str) -> None:
    if release != "0.1.0":
        pytest.importorskip("duckdb")
    released = json.loads(Path(__file__).with_name(RECORDS[release]).read_text())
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
