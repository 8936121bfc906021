"""Nodes with and without shared connections for fetches read each other's data."""

from io import BytesIO
from random import Random

import pytest

import peerdisco
from peerdisco.client.local_files.combining import FILES_MIN
from peerdisco.demo.nodes import join_token_of
from tests.released.nodes import RELEASES, ROOT, Node

pytestmark = pytest.mark.slow

WIDTH = 20


def test_shuffles_and_blobs_cross_between_releases(source_of, tmp_path):
    sources = [source_of("0.8.0"), ROOT]
    nodes = [Node(tmp_path, f"node-{number}", ("--slots", "2")) for number in range(len(sources))]
    try:
        for node, source in zip(nodes, sources, strict=True):
            node.run(source, None if node is nodes[0] else join_token_of(nodes[0]))
            node.wait_ready()
        for node in nodes:
            node.wait_ready(len(nodes))
        for node in nodes:
            check_blob(node, nodes)
            check_shuffle(node, nodes)
            check_small_files(node, tmp_path / f"files-of-{node.name}")
    finally:
        for node in nodes:
            node.stop()


def check_blob(writer, readers):
    """With one replica of each blob, each node has to read some blobs from the other."""
    blobs = [Random(f"{writer.name} {number}").randbytes(200_000) for number in range(8)]
    files = [(BytesIO(blob), str(number)) for number, blob in enumerate(blobs)]
    peerdisco.DDFS(writer.http).push(writer.name, files, replicas=1)
    for reader in readers:
        pulled = peerdisco.DDFS(reader.http).pull(writer.name)
        assert sorted(file.read() for file in pulled) == sorted(blobs)


def check_small_files(submitter, folder):
    """A job with combined blobs could not use the older node, so the files are sent singly."""
    folder.mkdir()
    contents = [f"{folder.name} {number}".encode() for number in range(FILES_MIN)]
    for number, content in enumerate(contents):
        (folder / f"{number:02}").write_bytes(content)
    rows = peerdisco.read(folder, "files").collect(peer=submitter.http)
    assert [row["content"] for row in rows] == contents
    assert rows.jobs[0].status().wire == RELEASES["0.8.0"].wire


def check_shuffle(submitter, readers):
    job = peerdisco.Job("wide", peer=submitter.http).run(
        input=[f"raw://{number}" for number in range(WIDTH)],
        map=lambda line, width: [(key, int(line)) for key in range(width)],
        params=WIDTH,
        partition=lambda key, count, params: key,
        partitions=WIDTH,
        reduce=lambda records, params: records,
        temporary=True,
    )
    urls = job.wait()
    expected = [(key, value) for key in range(WIDTH) for value in range(WIDTH)]
    for reader in readers:
        assert sorted(peerdisco.result_iterator(urls, peer=reader.http)) == expected
