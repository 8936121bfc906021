"""Files in a dictionary, and how to read what was written there; tests with and without C."""

import io

import pytest

from peerdisco import native
from peerdisco.dataflow import read_records


class _Written(io.BytesIO):
    def __init__(self, files, path):
        super().__init__()
        self._files, self._path = files, path

    def close(self):
        if not self.closed:
            self._files.contents[self._path] = self.getvalue()
        super().close()


class MemoryFiles:
    """`Files` without a disk."""

    def __init__(self):
        self.contents: dict[str, bytes] = {}
        self.written: list[str] = []

    def open_read(self, path):
        if path not in self.contents:
            raise FileNotFoundError(path)
        return io.BytesIO(self.contents[path])

    def open_write(self, path):
        self.written.append(path)
        return _Written(self, path)

    def remove(self, path):
        self.contents.pop(path, None)

    def records(self, segment):
        """The records of a segment, in file order."""
        return list(read_records(self.open_read(segment.path), trusted=True))


@pytest.fixture
def files():
    return MemoryFiles()


@pytest.fixture(scope="module", params=["compiled", "python"])
def both_loops(request):
    """Runs a module's tests twice: with the compiled loops, and with what stands in for them."""
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "python":
            patch.setattr(native, "loops", None)
        elif native.loops is None:
            pytest.skip(native.missing)
        yield
