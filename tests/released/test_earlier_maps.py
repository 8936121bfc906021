"""A map of the last release is read and resumed after the upgrade of its node and its client."""

import json
import os
import subprocess
import sys

from tests.released.nodes import ROOT, Node, environment

PROGRAM = """
import dataclasses, json, sys
import peerdisco

class Point:
    def __init__(self, x):
        self.x = x

@dataclasses.dataclass
class Hinted:
    x: int

def adder(step):
    return lambda number: number + step

def label(item):
    if item == "fails" and word == "old":
        raise ValueError(item)
    return word

word, peer, *earlier = sys.argv[1:]
rows, medium = [[number] for number in range(20_000)], list(range(8000))
items = [1, "text", {"a": {1, 2}}, Point(1), adder(2), bytes(1 << 20), (rows, rows[3])]
items += [(medium, number) for number in range(3)] + [Hinted(1), "fails"]
if not earlier:
    made = peerdisco.map(label, items, peer=peer, return_exceptions=True)
    assert list(made)[0] == word
    print(made.name)
else:
    found = peerdisco.Map(earlier[0], peer)
    resumed = peerdisco.map(label, [Point(2), *reversed(items)], peer=peer, resume=earlier[0])
    print(json.dumps([found[:3], list(resumed)]))
"""


def test_a_map_of_the_last_release_is_read_and_resumed(source_of, tmp_path):
    released = source_of("0.3.0")
    (program := tmp_path / "program.py").write_text(PROGRAM)
    node = Node(tmp_path, "node", ("--slots", "2"))

    def run(source, word, *earlier):
        node.run(source)
        node.wait_ready()
        command = [sys.executable, program, word, node.http, *earlier]
        return subprocess.check_output(command, env=os.environ | environment(source), text=True)

    try:
        read, resumed = json.loads(run(ROOT, "new", run(released, "old").strip()))
    finally:
        node.stop()
    assert read == ["old"] * 3
    # Earlier releases built a data class wrongly in a task, so `Hinted` counts as changed.
    assert resumed == ["new", "new", "new", *["old"] * 10]
