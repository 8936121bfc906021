"""Copies of records keep the identity that a combiner needs, and share what has not changed."""

import pickle
from dataclasses import dataclass

import pytest

from peerdisco import Job, result_iterator
from peerdisco.dataflow.record_copier import RecordCopier
from peerdisco.dataflow.snapshot_records import take_chunk

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("both_loops")]


class Node:
    """Equals only itself."""

    def __init__(self, name, parent=None):
        self.name, self.parent, self.children = name, parent, []
        if parent:
            parent.children.append(self)


class Missing:
    """Has no state."""


@dataclass(frozen=True)
class Place:
    """Is equal if it has the same node."""

    node: Node


UNKNOWN = Node("unknown")


def run(function, **options):
    job = Job().run(runner="inline", input=["raw://a"], map=function, **options)
    return list(result_iterator(job.wait(), trusted=True))


@pytest.mark.quick
def test_a_combiner_recognizes_sentinels():
    def mapper(_, params):
        params.missing = Missing()
        yield from [("k", [params.missing]), ("k", [UNKNOWN]), ("k", [Node("other")])]

    def combiner(key, value, buffer, done, params):
        return () if done else [(value[0] is params.missing, value[0] is UNKNOWN)]

    assert run(mapper, combiner=combiner) == [(True, False), (False, True), (False, False)]


@pytest.mark.quick
@pytest.mark.parametrize("pair", [tuple, list])
@pytest.mark.parametrize("key_of", [lambda node: node, lambda node: (1, node), Place])
def test_a_combiner_groups_keys_by_identity(key_of, pair):
    def mapper(*_):
        return (pair([key_of(node), 1]) for node in [Node("a"), Node("b")] * 3)

    def combiner(key, value, buffer, done, _):
        if done:
            return [("count", count) for count in buffer.values()]
        buffer[key] = buffer.get(key, 0) + value
        return None

    assert run(mapper, combiner=combiner, partitions=1) == [("count", 3)] * 2


def test_keys_that_are_not_grouped_are_copied():
    def mapper(*_):
        node = Node("")
        for node.name in "abcd":
            yield node, 1

    assert [node.name for node, _ in run(mapper)] == list("abcd")


def tree(size):
    root = Node("root")
    return [Node(number, root) for number in range(size)]


def test_an_unchanged_tree_is_copied_once_and_warned_of_once():
    warnings: list[str] = []
    records = ((node.name, node) for node in tree(600)[:250])
    taken = take_chunk(records, 250, RecordCopier(warnings.append).value)
    assert [node.name for _, node in taken] == list(range(250))
    assert len({id(node.parent) for _, node in taken}) == 1
    assert ["Node" in warning and "yield only" in warning for warning in warnings] == [True]


@pytest.mark.quick
@pytest.mark.parametrize(
    "change",
    [
        lambda node: setattr(node, "name", True),  # equal to the 1 that it was
        lambda node: setattr(node, "more", 1),
        lambda node: node.children.append(1),
        lambda node: node.parent.children.reverse(),
        lambda node: node.extra.append(1),
    ],
)
@pytest.mark.parametrize("extra", [list, bytearray])
def test_a_change_anywhere_in_a_tree_shows_in_later_records_only(change, extra):
    nodes, expected = tree(60), []
    nodes[1].extra = extra()

    def stored(node):
        return pickle.dumps(pickle.loads(pickle.dumps(node)))

    def records():
        for node in nodes[:6]:
            expected.append(stored(node))
            yield "k", node
            if node.name == 2:
                change(nodes[1])

    taken = take_chunk(records(), 9, RecordCopier(print).value)
    assert expected == [stored(node) for _, node in taken]
