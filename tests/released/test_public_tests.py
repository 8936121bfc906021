"""Which tests of an earlier release may judge this one."""

import pytest

from tests.released.public_tests import public_part

pytestmark = pytest.mark.ci

SOURCE = """
from peerdisco import Job
from peerdisco.node.coordination.state.transitions.job import RESTARTED
from peerdisco.demo.nodes import daemons

def restarted(job):
    return RESTARTED in job.events()

def test_public():
    return Job, daemons

def test_through_a_helper():
    return restarted(Job())

def test_with_an_import():
    from peerdisco.messages import WIRE

def test_with_a_program():
    return "from peerdisco.jobpack import build"

def test_with_a_patch(monkeypatch):
    monkeypatch.setattr("peerdisco.spec.limits.STAGES_MAX", 1)
"""


def test_only_tests_without_internal_names_stay_and_keep_their_lines():
    source, left_out = public_part(SOURCE)
    names = {}
    exec(source, names)
    assert [name for name in names if name.startswith("test_")] == ["test_public"]
    assert names["test_public"]()
    assert names["test_public"].__code__.co_firstlineno == 9
    assert len(left_out) == 4
