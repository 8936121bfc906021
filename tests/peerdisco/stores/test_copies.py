"""File systems that move a file by copying it: late, or not at all."""

import io

import fsspec
import pytest

from peerdisco import Job
from peerdisco.stores.urls import open_store

pytestmark = pytest.mark.quick


class Late(fsspec.AbstractFileSystem):
    """Makes a copy only after its target was asked for twice, and if its source still exists."""

    protocol, cachable = "late", False

    def __init__(self):
        super().__init__()
        self.files, self._copies = {}, {}

    def copy(self, source, target, **_):
        self._copies[target] = [source, "", ""]

    def info(self, path, **_):
        if self._copies.get(path) and (source := self._copies[path].pop()):
            self.files[path] = self.files.get(source, b"")
        if path not in self.files:
            raise FileNotFoundError(path)
        return {"name": path, "type": "file", "size": len(self.files[path])}

    def _open(self, path, *_, **__):
        self.info(path)
        return io.BytesIO(self.files[path])

    def _rm(self, path):
        del self.files[path]


class NoCopies(fsspec.AbstractFileSystem):
    protocol = "nocopies"


@pytest.mark.parametrize("before", [{}, {"out/b": b""}, {"out/b": b"same"}])
def test_a_source_stays_until_its_copy_is_complete(before):
    fsspec.register_implementation("late", Late, clobber=True)
    files = (store := open_store("late://out"))._system.files
    files |= {"out/a": b"rows", **before}
    assert not store.move({"a": "b"})
    assert {"out/b": b"rows"} == files


def test_a_copy_that_takes_too_long_keeps_its_source(monkeypatch):
    fsspec.register_implementation("late", Late, clobber=True)
    monkeypatch.setattr("peerdisco.stores.copies.COPY_S_MAX", 0)
    files = (store := open_store("late://out"))._system.files
    files["out/a"] = b"rows"
    assert "is not complete after" in str(store.move({"a": "b"})["a"])
    assert {"out/a": b"rows"} == files


def test_a_store_that_cannot_copy_is_refused_before_the_first_stage_works():
    fsspec.register_implementation("nocopies", NoCopies, clobber=True)
    options = {"output": "nocopies://out", "output_format": "text", "runner": "inline"}
    with pytest.raises(Exception, match="neither copy nor rename"):
        Job("j").run(input=["raw://a"], map=lambda *_: 1 / 0, reduce=max, **options).wait()
