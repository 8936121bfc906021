"""Readers that were written for the first release, which passed archives and gzip as they are."""

import gzip
import io
import tarfile
import zipfile
from types import SimpleNamespace

import pytest

from peerdisco.client.storage.chunk_contents import parse_chunking
from peerdisco.client.storage.chunking import store
from peerdisco.client.storage.sources import source_of
from peerdisco.dataflow import read_records
from peerdisco.worker.inputs.entries import Entries
from peerdisco.worker.messages import InputKind, LocalInput
from tests.peerdisco.dataflow.conftest import MemoryFiles

pytestmark = pytest.mark.ci

TEXT = b"one\ntwo\n"


def zipped():
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr(zipfile.ZipInfo("words"), TEXT)
    return file.getvalue()


def tarred(mode):
    file, member = io.BytesIO(), tarfile.TarInfo("words")
    member.size = len(TEXT)
    with tarfile.open(fileobj=file, mode=mode) as archive:
        archive.addfile(member, io.BytesIO(TEXT))
    return file.getvalue()


def gunzip(file, size, url):
    return gzip.decompress(file.read(size)).splitlines()


def unzip(file, size, url):
    with zipfile.ZipFile(file) as archive:
        yield from archive.read("words").splitlines()


def untar(file, size, url):
    with tarfile.open(fileobj=io.BytesIO(file.read(size))) as archive:
        for member in archive:
            yield from archive.extractfile(member).read().splitlines()


READERS = pytest.mark.parametrize(
    ("reader", "data"),
    [
        (gunzip, gzip.compress(TEXT)),
        (unzip, zipped()),
        (untar, tarred("w")),
        (untar, tarred("w:gz")),
    ],
    ids=["gzip", "zip", "tar", "tar.gz"],
)


@READERS
def test_a_map_reader_unpacks_its_file_itself(reader, data):
    local = LocalInput("blob:input", InputKind.LINES, data=data)
    assert [b"one", b"two"] == list(Entries(MemoryFiles(), [local], reader, None).stream)


@READERS
def test_a_reader_of_chunk_unpacks_its_file_itself(reader, data, tmp_path):
    def put_blob(body, **options):
        with body() as chunk:
            return list(read_records(chunk))

    (tmp_path / "words").write_bytes(data)
    chunking = parse_chunking("zstd", reader, 1 << 20, 1 << 20, None)
    [[chunk]] = store(SimpleNamespace(put_blob=put_blob), [source_of(tmp_path / "words")], chunking)
    assert [b"one", b"two"] == chunk.blob
