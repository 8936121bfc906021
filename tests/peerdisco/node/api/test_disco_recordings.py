"""Recorded conversations with each route of Disco's REST.

A line `> METHOD PATH BODY` is a request. What follows is the answer: its status and type, and its
body. `>>` repeats a request while a job is active. Run with PEERDISCO_REWRITE=1 to record anew, and
review the difference.

What differs from run to run has a name: jobs, blobs and tags are numbered. PACK N is a job pack.
"""

import os
import re
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.peerdisco.foreign.packs import PIPELINE, disco_pack
from tests.whole_node import WholeNode

pytestmark = pytest.mark.ci

FILES = sorted((Path(__file__).parent / "recordings").glob("*.txt"))
WORKER = (Path(__file__).parents[4] / "examples/workers/wordcount.sh").read_text()
STAGES = [["map", "split"], ["reduce", "group_label"]]
PACKS = {
    "PACK 1": {"pipeline": STAGES, "inputs": ["raw://a%20cat%20a%20dog"]},
    "PACK 2": {"pipeline": STAGES[:1], "inputs": ["raw://a"], "save_results": True},
    "PACK 3": {"pipeline": [["fail", "split"]], "inputs": ["raw://a"]},
    "PACK 4": {"pipeline": [["fail", "by_moon"]], "inputs": ["raw://a"]},
}
PROGRAM = {"User-Agent": "PycURL/7.19.5"}

NAMED = {
    "JOB": r"wc@[0-9a-f]+:[0-9a-f]+:[0-9a-f]+",
    "BLOB": r"b3-[0-9a-f]{64}",
    "TAG": r"logs\$[0-9a-f]+-[0-9a-f]+-[0-9a-f]+",
}
"""These are numbered, and a request may name them."""
DIFFERENT = {
    r"localhost:[0-9]+": "localhost:PORT",
    r"[0-9a-f]{2}(?=/JOB)": "HH",
    r"\$[0-9a-f]+-[0-9a-f]+-[0-9a-f]+": "$TIME",
    r"[0-9]{4}/[0-9]{2}/[0-9]{2} [0-9:]{8}": "DATE",
    r"(?<=\[)[0-9]{10}(?=,)": "SECONDS",
    r"in [0-9.]+ s": "in TIME s",
    r'("disk(?:free|used)":)[0-9]+': r"\1KB",
    r'("(?:job_ok|data_error|error)":)[0-9]+': r"\1COUNT",
    r"GC (?:has started|is waiting)": "GC STATE",
}


class Talk:
    """Sends what a recording asks for and writes down all that is said."""

    def __init__(self, address):
        self._address = address
        self._names: dict[str, str] = {}
        self.lines: list[str] = []

    def perform(self, line):
        mark, method, path, *body = line.split(" ", 3)
        self.lines.append(line)
        while True:
            status, kind, text = self._answer(method, path, *body)
            if mark == ">" or '"active"' not in text:
                break
        self.lines += [f"{status} {kind}", *self._general(text).splitlines(), ""]

    def _answer(self, method, path, body=""):
        for name, real in self._names.items():
            path, body = path.replace(name, real), body.replace(name, real)
        data = body.encode()
        if body in PACKS:
            data = disco_pack({**PIPELINE, **PACKS[body]}, WORKER, version=2)
        connection = HTTPConnection(self._address, timeout=60)
        connection.request(method, path, data or None, PROGRAM)
        response = connection.getresponse()
        text = response.read().decode()
        connection.close()
        return response.status, response.headers.get_content_type(), text

    def _general(self, text):
        for kind, pattern in NAMED.items():
            for real in re.findall(pattern, text):
                if real not in self._names.values():
                    number = sum(name.startswith(kind) for name in self._names) + 1
                    self._names[f"{kind}{number}"] = real
        for name, real in self._names.items():
            text = text.replace(real, name)
        for pattern, name in DIFFERENT.items():
            text = re.sub(pattern, name, text)
        return text


@pytest.fixture(scope="module")
def node():
    node = WholeNode()
    yield node
    node.close()


@pytest.mark.quick("nodes", "tags")
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_node_answers_as_recorded(node, path):
    node.clear()
    recorded = path.read_text()
    talk = Talk(node.address.replace("127.0.0.1", "localhost"))
    for line in recorded.splitlines():
        if line.startswith(">"):
            talk.perform(line)
        elif line.startswith("#"):
            talk.lines += [line, ""]
    said = "\n".join(talk.lines)
    if os.environ.get("PEERDISCO_REWRITE"):
        path.write_text(said)
    assert said == recorded


def test_each_route_is_recorded(node):
    requests = [
        line.split(" ")[1:3]
        for path in FILES
        for line in path.read_text().splitlines()
        if line.startswith(">")
    ]
    routes = [one for one in node.node.api.routes() if one.path.startswith(("/disco/", "/ddfs/"))]
    assert len(routes) > 30
    missing = [
        f"{route.method} {route.path}"
        for route in routes
        if not any(
            method == route.method
            and re.fullmatch(re.sub(r"\{[a-z]+\}", "[^/]+", route.path), path.partition("?")[0])
            for method, path in requests
        )
    ]
    assert missing == []
