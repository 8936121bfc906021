"""DDFS on three real nodes: texts keep their lines, and files their bytes."""

import hashlib
import io
import random
import subprocess
import sys
from collections.abc import Callable

from peerdisco import DDFS, result_iterator
from peerdisco.client import Cluster
from peerdisco.demo.nodes import DaemonProcess

Connect = Callable[[DaemonProcess], Cluster]


def test_long_lines_are_never_split(cluster, tmp_path):
    rng = random.Random(7)
    lengths = [rng.choice([0, 3, 80, 3_000, 70_000, 300_000]) for _ in range(120)]
    lines = [b"%d " % number + b"x" * length for number, length in enumerate(lengths)]
    text = b"\n".join(lines)  # the last one without its end
    (tmp_path / "text").write_bytes(text)
    files = DDFS(cluster)
    _, urls = files.chunk("chunk:text", [tmp_path / "text"], chunk_size=100_000)
    assert len(urls) > 10
    pieces = [list(result_iterator([entry], peer=cluster)) for entry in urls]
    stored = [line.encode() for piece in pieces for line in piece]
    assert b"".join(stored) == text + b"\n"
    assert all(line.endswith(b"\n") for line in stored[:-1])


def test_files_are_returned_unchanged_by_every_node(three, tmp_path, connect_to):
    data = random.Random(8).randbytes(3 * (1 << 20) + 17)
    (tmp_path / "data").write_bytes(data)
    DDFS(connect_to(three[0])).push("push:data", [tmp_path / "data"])
    for node in three:
        pulled = [(len(file), file.read()) for file in DDFS(connect_to(node)).pull("push:data")]
        assert [len(data)] == [size for size, _ in pulled]
        assert hashlib.sha256(data).digest() == hashlib.sha256(pulled[0][1]).digest()


def test_a_push_waits_for_as_many_replicas_as_requested(cluster):
    files = DDFS(cluster)
    files.tag("sure", [])
    files.setattr("sure", "ddfs:durability", "all")
    for size in (10, 100_000):
        puts = {
            given: cluster.put_blob(random.Random(given).randbytes(size), durability=given).copies
            for given in ("local", "quorum", "all")
        }
        assert (puts["local"], puts["all"]) == (1, 3)
        assert puts["quorum"] >= 2
        assert cluster.put_blob(bytes(size), tag="sure").copies == 3
        assert cluster.put_blob(bytes(size + 1), tag="sure", durability="local").copies == 1
    files.push("unsure", io.BytesIO(bytes(99_999)), durability="local")  # a tag may name it at once
    assert [99_999] == [len(file) for file in files.pull("unsure")]


def test_a_missing_file_is_named_and_changes_no_tag(three, tmp_path, peerdisco):
    gone = str(tmp_path / "gone")
    for command in ("push", "chunk"):
        done = peerdisco("ddfs", command, "cli:missing", gone, peer=three[0].http, code=1)
        assert f"peerdisco: {gone}: No such file or directory\n" == done.stderr
    peerdisco("ddfs", "exists", "cli:missing", peer=three[0].http, code=1)


def test_a_pipe_that_closes_early_is_not_an_error(three, tmp_path, peerdisco):
    (tmp_path / "long").write_text("line\n" * 200_000)
    peerdisco("ddfs", "push", "cli:long", str(tmp_path / "long"), peer=three[0].http)
    command = [sys.executable, "-m", "peerdisco", "ddfs", "cat", "cli:long", "--peer"]
    with subprocess.Popen(
        [*command, three[0].http], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as reading:
        assert reading.stdout is not None
        assert reading.stderr is not None
        assert b"line\n" == reading.stdout.readline()
        reading.stdout.close()
        assert b"" == reading.stderr.read()
