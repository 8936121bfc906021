"""Full and damaged disks are reported, and acknowledged data survives."""

import contextlib
import os
import random
import shutil
import subprocess
import time
import zlib
from collections.abc import Callable
from io import BytesIO

import pytest

from peerdisco import DDFS, Job, PeerdiscoError, read
from peerdisco import map as cluster_map
from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.demo.nodes import DaemonProcess, join_token_of

Connect = Callable[[DaemonProcess], Cluster]
SIZE_MB = 24


def greedy(line, params):
    import random

    for number in range(2 * SIZE_MB):
        yield number, random.randbytes(1 << 20)


def fill(path):
    """Use all remaining space."""
    with contextlib.suppress(OSError), path.open("ab", buffering=0) as filler:
        while True:
            filler.write(bytes(1 << 12))


@pytest.fixture
def small_disk(nodes):
    """A small file system for the data directories of the nodes."""
    mount, umount = shutil.which("mount"), shutil.which("umount")
    if os.geteuid() != 0 or not mount or not umount:
        pytest.skip("needs root and mount to make a small file system")
    root = nodes.root / "small"
    root.mkdir()
    made = subprocess.run(
        [mount, "-t", "tmpfs", "-o", f"size={SIZE_MB}m", "tmpfs", str(root)],
        capture_output=True,
        check=False,
    )
    if made.returncode:
        pytest.skip("needs the right to mount to make a small file system")
    nodes.root = root
    try:
        yield root
    finally:
        nodes.stop()
        subprocess.run([umount, str(root)], check=True)


@pytest.mark.slow
def test_decoded_rows_may_need_ten_times_the_disk(small_disk, nodes, tmp_path):
    pytest.importorskip("duckdb")
    files, rows_per_file, row_bytes = 2 * SIZE_MB, 10, 1 << 19
    for file in range(files):
        (tmp_path / "in" / f"{file:02}").mkdir(parents=True)
        numbers = range(file * rows_per_file, (file + 1) * rows_per_file)
        (tmp_path / f"in/{file:02}/n.csv").write_text("n\n" + "\n".join(map(str, numbers)))

    def decode(rows):
        return [row | {"image": os.urandom(row_bytes)} for row in rows]

    def infer(rows):
        time.sleep(0.02)
        return [{"n": row["n"], "size": len(row["image"])} for row in rows]

    how = {"format": "rows", "rows": 2, "parallel": True}
    numbers = read(tmp_path / "in", peer=nodes("small", "--slots", "3").http)
    rows = numbers.map_batches(decode, **how).map_batches(infer, **how).collect()
    assert list(rows) == [{"n": n, "size": row_bytes} for n in range(files * rows_per_file)]
    job = rows.jobs[0]
    assert not any(stage.failed for stage in job.status().stages), "\n".join(map(str, job.events()))


@pytest.mark.slow
def test_a_full_disk_loses_no_acknowledged_data(
    small_disk, nodes, connect_to, until, peerdisco, tmp_path
):
    """First a file is too big, then the disk is full, then even the reserve is gone."""
    node = nodes("full")
    rng = random.Random(3)
    kept = rng.randbytes(1 << 20)
    (tmp_path / "kept").write_bytes(kept)
    (tmp_path / "big").write_bytes(rng.randbytes((SIZE_MB + 6) << 20))
    DDFS(connect_to(node)).push("kept", [tmp_path / "kept"])

    done = peerdisco("ddfs", "push", "big", str(tmp_path / "big"), peer=node.http, code=1)
    assert "the disk of this node is full; nothing was stored" in done.stderr
    assert ["kept"] == peerdisco.json("ddfs", "ls", peer=node.http)
    DDFS(connect_to(node)).tag("still", ["raw://works"])

    job = Job("greedy", connect_to(node)).run(input=["raw://x"], map=greedy)
    until(
        lambda: any("No space left on device" in text for _, (_, _, text) in job.events()),
        "the job says what it lacks, and is tried again",
    )
    job.kill()
    DDFS(connect_to(node)).tag("still", ["raw://well"])

    def members():
        found: list[dict[str, object]] = peerdisco.json("nodes", peer=node.http)
        return found

    fill(small_disk / "filler")
    until(lambda: members()[0]["space"] == "read-only", "everybody is told")
    assert "The disk of full is full" in peerdisco("status", peer=node.http).stdout
    DDFS(connect_to(node)).tag("still", ["raw://on its reserve"])
    assert [kept] == [file.read() for file in DDFS(connect_to(node)).pull("kept")]
    status = peerdisco("status", "--check", peer=node.http, code=1)
    assert "Disks are nearly full: full." in status.stdout
    node.stop()
    node.start()
    node.wait_ready()
    (small_disk / "filler").unlink()
    until(lambda: members()[0]["space"] == "ok", "it takes data again by itself")
    DDFS(connect_to(node)).push("again", [tmp_path / "kept"])

    assert node.process is not None
    impatient = DDFS(Cluster(Session(parse_target(node.http), retry_timeout_s=0.1)))
    deadline = time.monotonic() + 60
    while node.process.poll() is None and time.monotonic() < deadline:
        fill(small_disk / "filler")
        with contextlib.suppress(PeerdiscoError):
            impatient.tag("lost", [f"raw://{'x' * 1000}"])
    assert node.process.poll() == 1
    assert "node full stopped because its disk failed a write" in node.log.read_text()
    fill(small_disk / "filler")
    options = ("--data", str(node.root), "--http", node.http)
    done = peerdisco(*options, code=None)
    assert done.returncode in (1, 78)
    assert "No space left on device" in done.stderr
    assert str(node.root) in done.stderr

    (small_disk / "filler").unlink()
    node.start()
    node.wait_ready()
    urls = [["raw://on its reserve"], ["raw://well"], ["raw://works"]]
    assert urls == DDFS(connect_to(node)).urls("still")
    assert [kept] == [file.read() for file in DDFS(connect_to(node)).pull("kept")]


@pytest.mark.slow
def test_a_disk_that_small_files_have_filled_can_be_emptied(
    small_disk, nodes, connect_to, until, peerdisco
):
    node = nodes("full")
    cluster = connect_to(node)
    ddfs = DDFS(cluster)

    def push(count):
        ddfs.push("small", [(BytesIO(os.urandom(50_000)), f"f{n}") for n in range(count)])

    with pytest.raises(PeerdiscoError, match="gc --now"):
        push(SIZE_MB * 25)
    until(lambda: not cluster.status().facts.can_store, "the status reports the full disk")
    peerdisco("ddfs", "rm", "--now", "small", peer=node.http)
    peerdisco("ddfs", "gc", "--now", peer=node.http)
    assert cluster.status().facts.can_store
    push(SIZE_MB * 10)
    peerdisco("status", "--check", peer=node.http)


@pytest.mark.slow
def test_small_files_from_another_node_do_not_overrun_a_replicas_disk(
    small_disk, nodes, connect_to, tmp_path
):
    small = nodes("small")
    nodes.root = tmp_path
    large = [nodes(name, join=join_token_of(small)) for name in ("first", "second")]
    large[0].wait_ready(3)
    ddfs = DDFS(connect_to(large[0]))
    contents = [os.urandom(50_000) for _ in range(SIZE_MB * 25)]

    ddfs.push("small", [(BytesIO(data), f"f{n}") for n, data in enumerate(contents)])

    assert sorted(contents) == sorted(file.read() for file in ddfs.pull("small"))
    assert "event=disk_space state=low" in small.log.read_text()
    assert small.process.poll() is None


def test_damaged_metadata_is_reported_and_not_replaced(nodes, peerdisco):
    node = nodes("damaged")
    node.stop()
    log = node.root / "metadata" / "log.sqlite"
    log.write_bytes(b"scribble " * 1000)
    done = peerdisco("--data", str(node.root), "--http", node.http, code=1)
    assert f"mv {node.root} {node.root}.old" in done.stderr
    assert f"cannot open {log}: file is not a database" in done.stderr
    assert log.read_bytes().startswith(b"scribble ")


def test_calls_get_their_large_values_although_the_replicas_on_their_node_are_damaged(
    nodes, connect_to
):
    first = nodes("first")
    working = nodes("working", "--labels", "working", join=join_token_of(first))
    first.wait_ready(2)
    values = [random.randbytes(size) for size in (1 << 20, 2 << 20)]

    def items():
        yield from values
        smaller, larger = sorted(working.root.glob("dht/blobs/*/*"), key=os.path.getsize)
        smaller.write_bytes(b"")
        with larger.open("r+b") as file:
            file.seek(5000)
            file.write(bytes(100))

    found = cluster_map(zlib.crc32, items(), peer=connect_to(first), labels="working", retries=0)
    assert [*map(zlib.crc32, values)] == list(found)
