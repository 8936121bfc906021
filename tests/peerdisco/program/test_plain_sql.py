"""Pins the classes and functions that may run in a worker process that several jobs share."""

import importlib
import inspect
from pathlib import Path

import pytest

from peerdisco.program import plain_sql

pytest.importorskip("duckdb")
pytestmark = pytest.mark.ci

REVIEWED = Path(__file__).with_name("plain_sql_definitions.txt")
ADVICE = (
    "program/plain_sql.py declares these definitions safe. Check that each new definition calls no "
    "code of the user, and leaves no state that worker/process/sharing.py does not reset. Then "
    f"update {REVIEWED.name}."
)


def list_definitions(entry):
    """Expand one of our modules to its classes and functions. Other entries stay as they are."""
    module, _, name = entry.partition(":")
    members = vars(importlib.import_module(module))
    if name or not module.startswith("peerdisco."):
        assert not name or name in members, f"{entry} does not exist"
        return [entry]
    own = (
        value
        for name, value in members.items()
        if getattr(value, "__module__", "") == module and name != "__annotate__"
    )
    return [
        f"{module}:{value.__qualname__}"
        for value in own
        if inspect.isclass(value) or inspect.isroutine(value)
    ]


def test_every_safe_definition_has_been_reviewed():
    declared = {name for entry in plain_sql.SAFE for name in list_definitions(entry)}
    assert declared == set(REVIEWED.read_text().split()), ADVICE


def test_the_safe_options_and_schemes_have_been_reviewed():
    options = {"stages", "by_input", "encoding", "output", "output_format", "row_group_rows"}
    assert options == plain_sql.OPTIONS
    assert plain_sql.SCHEMES == ("blob:", "file://", "job://", "raw://", "tag://")
