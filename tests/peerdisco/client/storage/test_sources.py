"""Inputs other than plain files are stored completely or not at all."""

import io
import os
import socket
import tarfile
import tempfile
import threading
import weakref
from functools import partial
from pathlib import Path
from typing import IO
from unittest.mock import AsyncMock

import pytest

from peerdisco.client import DDFS, BadInput, result_iterator
from peerdisco.client.jobs.inputs import find_inputs, push_inputs
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.sources import source_of
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco_common.rest.messages import TagView

LINES = b"line\n" * 8000


def content(ddfs, url):
    return ddfs.cluster.open_blob(url.removeprefix("blob:")).read()


@pytest.fixture
def website():
    """Makes URLs that respond with the given bytes and then close the connection."""
    listeners = []

    def serve(listener, answer):
        try:
            while True:
                connection, _ = listener.accept()
                with connection:
                    connection.recv(65536)
                    connection.sendall(answer)
        except OSError:
            return  # the test is over

    def start(answer):
        listener = socket.create_server(("127.0.0.1", 0))
        listeners.append(listener)
        threading.Thread(target=serve, args=(listener, answer), daemon=True).start()
        return f"http://127.0.0.1:{listener.getsockname()[1]}/big.log"

    yield start
    for listener in listeners:
        listener.shutdown(socket.SHUT_RDWR)
        listener.close()


@pytest.mark.ci
@pytest.mark.parametrize(
    "head",
    [f"Content-Length: {len(LINES)}", "Transfer-Encoding: chunked"],
    ids=["sized", "chunked"],
)
def test_an_interrupted_download_is_never_stored(ddfs, website, head):
    chunked = "chunked" in head
    body = b"%x\r\n%b\r\n" % (len(LINES), LINES) if chunked else LINES
    whole = f"HTTP/1.1 200 OK\r\n{head}\r\n\r\n".encode() + body
    url = website(whole[:-20_000])
    with pytest.raises(ConnectionResetError, match=r"transfer of .*big\.log"):
        ddfs.push("t", url)
    with pytest.raises((BadInput, ConnectionResetError), match=r"transfer of .*big\.log"):
        ddfs.chunk("t", url)
    assert not ddfs.exists("t")
    _, urls = ddfs.push("t", website(whole + b"0\r\n\r\n" * chunked))
    assert ddfs.cluster.open_blob(urls[0][0].removeprefix("blob:")).read() == LINES


@pytest.fixture
def piped():
    """Makes paths like those that a shell substitutes for `<(command)`."""
    ends = []

    def make():
        reading, writing = os.pipe()
        ends.append(reading)
        os.write(writing, LINES)
        os.close(writing)
        return f"/dev/fd/{reading}"

    yield make
    for end in ends:
        os.close(end)


@pytest.mark.skipif(not Path("/dev/fd").exists(), reason="pipes have no paths here")
def test_a_pipe_is_read_by_its_path(ddfs, piped):
    """Its size is 0, which does not mean that it is empty."""
    for put in (ddfs.push, partial(ddfs.chunk, format="plain")):
        _, urls = put("t", [piped(), (piped(), "named")])
        assert [content(ddfs, url) for url, *_ in urls] == [LINES] * 2
    found = find_inputs(ddfs.cluster, [piped()])
    [[url]] = push_inputs(ddfs.cluster, "whole", found, split=False).inputs
    assert content(ddfs, url) == LINES
    found = find_inputs(ddfs.cluster, [piped()])
    chunks = push_inputs(ddfs.cluster, "cut", found, split=True).inputs
    assert "".join(result_iterator(chunks, peer=ddfs.cluster)) == LINES.decode()


@pytest.mark.ci
@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="pipes have no names here")
def test_a_named_pipe_stays_open_to_its_writer_until_it_is_read(ddfs, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    writer = threading.Thread(target=(tmp_path / "pipe").write_bytes, args=(LINES,), daemon=True)
    writer.start()
    _, [[url, _]] = ddfs.push("t", tmp_path / "pipe")
    writer.join(10)
    assert content(ddfs, url) == LINES


@pytest.mark.ci
def test_a_tag_cannot_make_a_client_upload_a_local_file(ddfs, tmp_path, puts, monkeypatch):
    (tmp_path / "secret").write_text("secret")
    (tmp_path / "blob:").mkdir()
    monkeypatch.chdir(tmp_path)
    for url in (f"file://{tmp_path}/secret", f"{tmp_path}/secret", "blob:/../secret"):
        tag = AsyncMock(return_value=TagView(name="theirs", version=1, urls=((url,),)))
        monkeypatch.setattr(TagsApi, "tag", tag)
        with pytest.raises(BadInput, match=r"tag://theirs contains .*/secret"):
            ddfs.chunk("mine", "tag://theirs")
    assert not puts.blobs


@pytest.mark.ci
def test_the_query_of_a_url_is_not_part_of_the_name(ddfs, website):
    url = website(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx")
    _, [[_, name]] = ddfs.push("t", f"{url}?Signature=a/b")
    assert DDFS.blob_name(name) == "big_log"


@pytest.mark.quick
@pytest.mark.skipif(not Path("/dev/shm").exists(), reason="memory has no files here")
def test_files_below_dev_keep_their_names_except_descriptors():
    with tempfile.NamedTemporaryFile(dir="/dev/shm", suffix=".log") as file:
        assert source_of(file.name).blob_name == Path(file.name).name
    with Path(os.devnull).open("rb") as file:
        assert not source_of(f"/dev/fd/{file.fileno()}").blob_name


@pytest.mark.quick
def test_a_file_that_changes_while_it_is_read_is_named_in_the_error(cluster, tmp_path, puts):
    path = tmp_path / "rotated.log"
    path.write_bytes(LINES)
    piece = whole(path)
    path.write_bytes(LINES[:100])
    with pytest.raises(BadInput, match=r"rotated\.log was truncated while it was being read"):
        cluster.put_blob(piece.open)
    path.unlink()
    with pytest.raises(BadInput, match=r"cannot read .*rotated\.log: No such file"):
        cluster.put_blob(piece.open)
    assert cluster.status().alive == 2
    assert not puts.blobs


def test_a_large_archive_is_pushed_with_few_open_files(ddfs, tmp_path):
    """The limit of a process may be a thousand."""
    with tarfile.open(tmp_path / "many.tar", "w") as archive:
        for number in range(250):
            member = tarfile.TarInfo(f"f{number}")
            member.size = len(LINES)
            archive.addfile(member, io.BytesIO(LINES))
    living: weakref.WeakSet[IO[bytes]] = weakref.WeakSet()
    most = 0

    def members():
        nonlocal most
        for name, file, _ in DDFS.tarblobs(tmp_path / "many.tar", compress=False):
            living.add(file)
            most = max(most, len(living))
            yield file, name

    _, urls = ddfs.push("t", members(), update=True)
    assert [DDFS.blob_name(entry[1]) for entry in urls] == [f"f{number}" for number in range(250)]
    assert [content(ddfs, url) for url in {url for url, _ in urls}] == [LINES]
    assert most < 110


@pytest.mark.quick
def test_a_file_from_an_archive_is_deleted_with_its_last_reference(tmp_path):
    with tarfile.open(tmp_path / "one.tar", "w") as archive:
        member = tarfile.TarInfo("f")
        member.size = len(LINES)
        archive.addfile(member, io.BytesIO(LINES))
    read = next(DDFS.tarblobs(tmp_path / "one.tar", compress=False))[1].read
    path = Path(read.__self__.name)
    assert read() == LINES
    del read
    assert not path.exists()


def test_a_job_with_many_empty_files_has_few_open(cluster, tmp_path):
    """Each is copied before it is sent: files of /proc have contents but a size of 0."""
    resource = pytest.importorskip("resource", reason="nothing limits open files here")
    paths = [tmp_path / f"{number}.log" for number in range(300)]
    for path in paths:
        path.touch()
    allowed = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(paths), allowed[1]))
    try:
        pushed = push_inputs(cluster, "job", find_inputs(cluster, paths), split=False)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, allowed)
    assert pushed.origins == tuple(map(str, paths))


@pytest.mark.ci
def test_an_open_file_is_pushed_from_its_current_position(ddfs):
    with tempfile.NamedTemporaryFile() as file:
        file.write(b"header" + LINES)
        file.seek(len(b"header"))
        ddfs.push("t", file)
    assert [file.read() for file in ddfs.pull("t")] == [LINES]


@pytest.mark.ci
@pytest.mark.parametrize("store", [DDFS.push, DDFS.chunk])
@pytest.mark.parametrize(
    ("given", "words"),
    [
        (b"bytes", r"cannot store b'bytes': .* \(io.BytesIO for bytes\)"),
        ([3], "cannot store 3: pass a path, a URL or a binary file"),
        (None, "cannot store None"),
        (io.StringIO("text"), "is open in text mode; open it in binary mode"),
    ],
)
def test_objects_that_are_not_files_are_refused(ddfs, store, given, words):
    with pytest.raises(BadInput, match=words):
        store(ddfs, "t", given)
