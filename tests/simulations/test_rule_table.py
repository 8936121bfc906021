"""`simulations/RULES.md` explains every rule code that the simulator mentions."""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.ci

SIMULATIONS = Path(__file__).parents[2] / "simulations"
PACKAGE = SIMULATIONS / "peerdisco_sim"
TABLE = (SIMULATIONS / "RULES.md").read_text()
CODE = r"[A-Z][1-9]\d?"


def test_table_has_one_row_for_each_code_in_the_source() -> None:
    source = "\n".join(path.read_text() for path in PACKAGE.rglob("*.py"))
    mentioned = set(re.findall(rf"\b{CODE}\b", source))
    assert sorted(re.findall(rf"^\| ({CODE}) \|", TABLE, re.MULTILINE)) == sorted(mentioned)


def test_table_refers_to_existing_files() -> None:
    paths = re.findall(r"`([\w/]+\.py)`", TABLE)
    assert paths
    assert [path for path in paths if not (PACKAGE / path).is_file()] == []
