"""Data directories of earlier releases are migrated."""

from pathlib import Path

import pytest

from peerdisco.errors import ConfigurationError
from peerdisco.node.startup import startup
from peerdisco.node.startup.formats import FORMAT, OLDEST, STEPS
from peerdisco.node.startup.startup import claim_directory

pytestmark = pytest.mark.ci

RECORDED = Path(__file__).parents[3] / "released"


def test_every_format_has_a_migration_and_a_recorded_directory():
    assert list(range(OLDEST, FORMAT)) == sorted(STEPS)
    known = {path.name for path in RECORDED.glob("format-*")}
    assert {f"format-{number}.tar.xz" for number in range(OLDEST, FORMAT + 1)} == known


@pytest.mark.parametrize(("number", "age"), [(OLDEST - 1, "an older"), (FORMAT + 1, "a newer")])
def test_an_unknown_format_is_refused_and_not_changed(tmp_path, number, age):
    marker = tmp_path / "format"
    marker.write_text(f"peerdisco {number}\n")
    expected = rf"{age} peerdisco \(format {number}"
    with pytest.raises(ConfigurationError, match=expected), claim_directory(tmp_path):
        pass
    assert [marker] == list(tmp_path.iterdir())


def test_a_migration_goes_step_by_step_and_can_be_resumed(tmp_path, monkeypatch):
    marker = tmp_path / "format"
    marker.write_text("peerdisco 2\n")
    taken = []

    def step(number):
        taken.append((number, marker.read_text()))
        if taken == [(2, "peerdisco 2\n"), (3, "peerdisco 3\n")]:
            raise OSError(28, "No space left on device")

    steps = {number: lambda _root, number=number: step(number) for number in (2, 3)}
    monkeypatch.setattr(startup, "FORMAT", 4)
    monkeypatch.setattr(startup, "STEPS", steps)
    with pytest.raises(ConfigurationError, match="No space"), claim_directory(tmp_path):
        pass
    with claim_directory(tmp_path):
        assert "peerdisco 4\n" == marker.read_text()
    assert [2, 3, 3] == [number for number, _ in taken]
    with claim_directory(tmp_path):
        assert 3 == len(taken)
