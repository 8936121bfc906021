"""The current client sends many small files to a node of the last release."""

import os

import pytest

from peerdisco import DDFS, Job
from peerdisco.client.storage.batches import UPLOAD_BYTES_MAX
from tests.released.nodes import LAST, Node

FILES = 40


@pytest.mark.ci
def test_the_last_release_stores_and_reads_many_small_files(source_of, tmp_path):
    paths = [tmp_path / f"{number:02}.txt" for number in range(FILES)]
    for path in paths:
        path.write_text(os.urandom(UPLOAD_BYTES_MAX // FILES // 2 - 1).hex() + "\n")
    texts = [path.read_text() for path in paths]
    node = Node(tmp_path, "node", ("--slots", "1"))
    try:
        node.run(source_of(LAST))
        node.wait_ready()
        ddfs = DDFS(node.http)
        ddfs.push("small", paths)
        assert [path.read_text() for path in ddfs.download("small", tmp_path / "out")] == texts
        job = Job(peer=node.http).run(input=paths, map=lambda s, _: [(s, 1)], group_files=True)
        assert [text for text, _ in job.result()] == texts
    finally:
        node.stop()
