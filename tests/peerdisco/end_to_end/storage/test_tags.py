"""Tags on three real daemons: tokens, history, chunks of every format."""

import gzip
import io
import urllib.request
from collections.abc import Callable
from typing import Any

import pytest

from peerdisco import DDFS, Job, JobError, result_iterator
from peerdisco.client import Cluster
from peerdisco.demo.nodes import DaemonProcess

Connect = Callable[[DaemonProcess], Cluster]
SECRET = "a-very-secret-token"
LINES = [f"{number} {'ab' * (number % 30)}\n" for number in range(20_000)]


def numbers(line, params):
    text = line[0] if isinstance(line, tuple) else line
    yield "sum", int(text.split()[0])


def add(pairs, params):
    yield "sum", sum(number for _, number in pairs)


def stripped(fd, size, url):
    for line in fd:
        yield line.decode().strip()


def test_tokens_apply_on_every_node_and_are_not_stored_in_clear_text(three, peerdisco, connect_to):
    peer, other = three[0].http, three[1].http
    peerdisco("ddfs", "tag", "tokens:t", "raw://7", "-t", SECRET, peer=peer)
    done = peerdisco("ddfs", "urls", "tokens:t", peer=other, code=1)
    assert "read token" in done.stderr
    assert peerdisco("ddfs", "exists", "tokens:t", peer=other).stdout == "True\n"
    assert peerdisco("ddfs", "urls", "tokens:t", "-t", SECRET, peer=other).stdout == "raw://7\n"
    peerdisco("ddfs", "setattr", "tokens:t", "colour", "red", peer=other, code=1)
    peerdisco("ddfs", "setattr", "tokens:t", "colour", "red", "-t", SECRET, peer=other)
    history = peerdisco.json("ddfs", "history", "tokens:t", "-t", SECRET, peer=peer)
    assert [event["what"] for event in history["events"]] == ["attribute", "append"]
    assert all("@" in event["by"] for event in history["events"])
    cluster = connect_to(three[2])
    with pytest.raises(JobError, match="read token"):
        Job("denied", cluster).run(input=["tag://tokens:t"], map=numbers, reduce=add).wait()
    job = Job("allowed", cluster).run(
        input=[f"tag://me:{SECRET}@host/tokens:t"], map=numbers, reduce=add
    )
    assert list(result_iterator(job.wait(), peer=cluster)) == [("sum", 7)]
    peerdisco("ddfs", "chtok", "tokens:t", "--remove", "-t", SECRET, peer=peer)
    assert peerdisco("ddfs", "urls", "tokens:t", peer=other).stdout == "raw://7\n"
    # Data and logs of all nodes lie below one directory.
    assert all(node.log.is_relative_to(three[0].root.parent) for node in three)
    assert not list(files_with(three[0].root.parent, SECRET.encode()))


def test_a_deleted_tag_is_restored_through_another_node(three, peerdisco, connect_to):
    ddfs = DDFS(connect_to(three[0]), token=SECRET)
    ddfs.push("back:t", [io.BytesIO(b"lost and found")])
    ddfs.setattr("back:t", "colour", "red")
    before = ddfs.get("back:t")
    ddfs.delete("back:t")
    other = three[1].http
    assert peerdisco("ddfs", "ls", "--deleted", "back:", peer=other).stdout == "back:t\n"
    assert "write token" in peerdisco("ddfs", "undelete", "back:t", peer=other, code=1).stderr
    after = DDFS(connect_to(three[2]), token=SECRET).undelete("back:t")
    assert (after.urls, after.attributes, after.owner, after.write_protected) == (
        before.urls,
        {"colour": "red"},
        before.owner,
        True,
    )
    done = peerdisco("ddfs", "undelete", "back:t", "-t", SECRET, peer=other, code=1)
    assert "a tag of this name already exists" in done.stderr
    ddfs.delete("back:t", now=True)
    done = peerdisco("ddfs", "undelete", "back:t", "-t", SECRET, peer=other, code=1)
    assert "no deleted tag 'back:t'" in done.stderr


def files_with(root, data):
    """Files that contain these bytes; the node may delete files at the same time."""
    for path in sorted(root.rglob("*")):
        try:
            if path.is_file() and data in path.read_bytes():
                yield path
        except FileNotFoundError:
            continue


@pytest.mark.parametrize("form", ["zstd", "plain", "disco", "records"])
def test_jobs_read_chunks_of_every_format(cluster, tmp_path, form):
    path = tmp_path / "numbers.gz"
    path.write_bytes(gzip.compress("".join(LINES).encode()))
    more: dict[str, Any] = {"reader": stripped} if form == "records" else {"format": form}
    _, urls = DDFS(cluster).chunk(f"formats:{form}", [path], chunk_size=30_000, **more)
    assert len(urls) > 2
    job = Job("formats", cluster).run(input=[f"tag://formats:{form}"], map=numbers, reduce=add)
    assert list(result_iterator(job.wait(), peer=cluster)) == [("sum", sum(range(20_000)))]


def test_equal_texts_become_equal_chunks_by_every_way(three, connect_to):
    text = "".join(LINES * 8).encode()
    request = urllib.request.Request(
        f"http://{three[0].http}/api/v1/tags/chunks:posted/chunks", text, {"X-Peerdisco": "1"}
    )
    with urllib.request.urlopen(request, timeout=60) as response:
        assert response.status == 201
    ddfs = DDFS(connect_to(three[1]))
    _, urls = ddfs.chunk("chunks:pushed", io.BytesIO(text))
    assert urls == ddfs.urls("chunks:posted")
    assert sum(map(len, ddfs.pull("chunks:posted"))) < len(text) / 2
