"""Disco's five groupings."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.node.coordination.state.grouping import InputGroup, TaskOutput, group
from peerdisco.spec.messages.stage_messages import Grouping

pytestmark = pytest.mark.ci

PARTS = st.lists(
    st.builds(
        TaskOutput,
        producer=st.integers(0, 5),
        label=st.integers(0, 4),
        node=st.sampled_from(["a", "b", "c", ""]),
    ),
    max_size=30,
)
EXAMPLE = [
    TaskOutput(0, 0, "b"),
    TaskOutput(0, 1, "b"),
    TaskOutput(1, 1, "a"),
    TaskOutput(2, 0, "b"),
]


@pytest.mark.parametrize(
    ("grouping", "expected"),
    [
        (
            Grouping.SPLIT,
            [
                InputGroup(0, "b", ((0, 0),)),
                InputGroup(1, "b", ((0, 1),)),
                InputGroup(1, "a", ((1, 1),)),
                InputGroup(0, "b", ((2, 0),)),
            ],
        ),
        (
            Grouping.GROUP_LABEL,
            [InputGroup(0, "", ((0, 0), (2, 0))), InputGroup(1, "", ((0, 1), (1, 1)))],
        ),
        (
            Grouping.GROUP_NODE,
            [InputGroup(0, "a", ((1, 1),)), InputGroup(0, "b", ((0, 0), (0, 1), (2, 0)))],
        ),
        (
            Grouping.GROUP_NODE_LABEL,
            [
                InputGroup(0, "b", ((0, 0), (2, 0))),
                InputGroup(1, "a", ((1, 1),)),
                InputGroup(1, "b", ((0, 1),)),
            ],
        ),
        (Grouping.GROUP_ALL, [InputGroup(0, "", ((0, 0), (0, 1), (1, 1), (2, 0)))]),
    ],
)
def test_each_grouping_groups_as_disco_documents_it(grouping, expected):
    assert group(grouping, EXAMPLE, predecessors=3) == expected


@given(parts=PARTS, grouping=st.sampled_from(list(Grouping)))
def test_every_part_goes_to_exactly_one_group(parts, grouping):
    groups = group(grouping, parts, predecessors=6)
    sources = Counter(source for found in groups for source in found.sources)
    assert sources == Counter((part.producer, part.label) for part in parts)


@given(parts=PARTS, grouping=st.sampled_from(list(Grouping)))
def test_each_group_has_a_distinct_grouping_key(parts, grouping):
    groups = group(grouping, parts, predecessors=6)
    keys = [(found.label, found.node) for found in groups]
    if grouping is not Grouping.SPLIT:
        assert keys == sorted(set(keys))
    assert all(found.sources for found in groups) or not parts


@pytest.mark.parametrize("grouping", [g for g in Grouping if g is not Grouping.GROUP_ALL])
def test_without_parts_there_are_no_tasks(grouping):
    assert group(grouping, [], predecessors=3) == []


def test_group_all_runs_once_even_without_parts():
    assert group(Grouping.GROUP_ALL, [], predecessors=1) == [InputGroup(0, "", ())]


def test_group_all_does_not_run_after_a_stage_without_tasks():
    assert group(Grouping.GROUP_ALL, [], predecessors=0) == []
