"""Conversations in the words of another implementation: our core says what was recorded."""

from pathlib import Path

import pytest

from tests.election.foreign import read, replay, write

pytestmark = pytest.mark.quick

FILES = sorted((Path(__file__).parent / "recordings").glob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_core_reproduces_the_recorded_trace(path):
    """Line by line."""
    recorded = path.read_text(encoding="utf-8")
    assert recorded == replay(recorded)


def test_every_recorded_message_survives_the_translation():
    """Both ways, so that nothing is compared that was lost on the way."""
    for path in FILES:
        for line in path.read_text(encoding="utf-8").splitlines():
            if "->" in line:
                said = line[2:]
                sender, message = read(said)
                to = said.split("->")[1].split()[0]
                assert said == write(sender, to, message)
