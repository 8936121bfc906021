"""Every `RangeFile` reads and seeks as `io.BytesIO` does."""

import io
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from peerdisco.client.backup.folders import BackupTarget
from peerdisco.client.items.item_job import _PartsFile
from peerdisco.client.storage.chunks import whole
from peerdisco.dataflow.texts.lines import LinesFile, LinesWriter
from peerdisco.exporter.link import _File
from peerdisco.worker.inputs.input_streams import InputStreams, _InputFile
from peerdisco.worker.inputs.ranged_file import _RangedFile
from peerdisco.worker.messages import InputKind, LocalInput, Stream

DATA = bytes(range(100))
PARTS = [DATA[:1], DATA[1:40], DATA[40:]]


def chunk(_):
    writer = LinesWriter(file := io.BytesIO())
    for part in PARTS:
        writer.write(part)
    writer.close()
    return LinesFile(file)


def remote_input(folder):
    """After three passes it continues in a copy."""
    source = SimpleNamespace(
        size=len(DATA),
        block_bytes=32,
        fetch=lambda offset, size, **_: DATA[offset : offset + size],
        copy=lambda: (folder / "data").open("rb"),
        close=lambda: None,
    )
    return _RangedFile(source, "url")


def task_output(_):
    streams = InputStreams(None, None)
    local = LocalInput("url", InputKind.RECORDS, "url", size=len(DATA), stream=1, offset=2)
    streams.add([Stream(1, len(DATA) + 4, data=b"<<" + DATA + b">>")], [local])
    return _InputFile(streams, local)


def exported(_):
    asked = []
    link = SimpleNamespace(
        send=asked.append, receive=lambda: DATA[asked[-1].offset :][: asked[-1].size]
    )
    return _File(link, 0, len(DATA))


def piece(folder):
    return replace(whole(folder / "framed"), start=2, stop=2 + len(DATA)).open().detach()


def backup(folder):
    return BackupTarget(folder).open("data").detach()


def arguments(_):
    return _PartsFile([b"", *PARTS, b""])


FILES = [chunk, remote_input, task_output, exported, piece, backup, arguments]
READS = st.tuples(st.sampled_from(["read", "readline"]), st.integers(-1, 120))
SEEKS = st.tuples(st.just("seek"), st.integers(0, 120), st.integers(0, 2))


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ranges")
    (folder / "data").write_bytes(DATA)
    (folder / "framed").write_bytes(b"<<" + DATA + b">>")
    return folder


@pytest.mark.parametrize("make", FILES)
@settings(max_examples=50)
@example(steps=[("read", 3), ("read", -1), ("readline", -1)], buffer=1)
@given(steps=st.lists(READS | SEEKS, min_size=5, max_size=30), buffer=st.sampled_from([1, 7, 200]))
def test_a_range_file_reads_and_seeks_like_bytes_in_memory(make, folder, steps, buffer):
    expected = io.BytesIO(DATA)
    with io.BufferedReader(make(folder), buffer) as file:
        for method, *values in steps:
            if method == "seek":  # to a position from 0 on, also beyond the end
                values[0] -= (0, expected.tell(), len(DATA))[values[1]]
            assert getattr(expected, method)(*values) == getattr(file, method)(*values)
            assert expected.tell() == file.tell()


@pytest.mark.quick
@pytest.mark.parametrize("make", FILES)
def test_a_seek_never_ends_before_the_start(make, folder):
    with make(folder) as file:
        if make in (task_output, exported):
            assert 0 == file.seek(-101, io.SEEK_END)
        else:
            for kind in (OSError, ValueError):
                with pytest.raises(kind, match="cannot seek"):
                    file.seek(-101, io.SEEK_END)
        assert DATA[:1] == file.read(1)
