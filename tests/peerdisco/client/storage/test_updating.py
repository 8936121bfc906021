"""An update stores no line twice, and removes none."""

import gzip
import io
from concurrent.futures import ThreadPoolExecutor

import pytest

from peerdisco import DDFS
from peerdisco.client.errors import BadInput

WAYS = {
    "push": lambda files, *given, **options: files.push(*given, **options),
    "chunk": lambda files, *given, **options: files.chunk(*given, **options),
    "small chunks": lambda files, *given, **options: files.chunk(*given, chunk_size=9, **options),
}
MONDAY = b"id,page\n" + b"".join(b"%d,/home\n" % number for number in range(6))


class Logs:
    def __init__(self, files, folder, store):
        self.files = files
        self.folder = folder
        self.store = store
        self.pulls = 0

    def update(self, contents, **options):
        for name, content in contents.items():
            (self.folder / name).parent.mkdir(exist_ok=True)
            (self.folder / name).write_bytes(content)
        paths = [self.folder / name for name in contents]
        return self.store(self.files, "logs", paths, **{"update": True, **options})

    def stored(self):
        self.pulls += 1
        paths = self.files.download("logs", self.folder / f"pull-{self.pulls}")
        return {path.name: path.read_bytes() for path in paths}


@pytest.fixture(params=WAYS)
def logs(request, cluster, tmp_path):
    return Logs(DDFS(cluster), tmp_path, WAYS[request.param])


@pytest.mark.ci("small chunks-a.csv", "push-a.log")
@pytest.mark.parametrize("name", ["a.log", "a.csv"])
def test_a_file_is_replaced_only_if_it_has_grown(logs, name):
    logs.update({name: MONDAY, "twin.txt": MONDAY})
    assert logs.update({name: MONDAY}).left_out == [name]
    grown = MONDAY + b"6,/cart\n7,/cart\n"
    logs.update({name: grown, "third.txt": MONDAY})
    expected = {name: grown, "twin.txt": MONDAY, "third.txt": MONDAY}
    assert logs.stored() == expected
    for changed in (grown.replace(b"7,/cart", b"7,/exit"), b"id,page\n8,/home\n", MONDAY, b""):
        with pytest.raises(BadInput, match=f"has another {name}.*Nothing was changed"):
            logs.update({"new.txt": b"new\n", name: changed})
    assert logs.stored() == expected


def test_a_rotated_log_is_not_stored_again(logs):
    logs.update({"a.log": MONDAY})
    for name in ("a.log.1", "a.log-20260105"):
        with pytest.raises(BadInput, match="rotation"):
            logs.update({name: MONDAY + b"6,/cart\n"})
    logs.update({"a.log.2": b"Sunday\n"})
    assert logs.stored() == {"a.log": MONDAY, "a.log.2": b"Sunday\n"}


def test_a_half_written_line_is_completed(logs):
    logs.update({"a.log": MONDAY + b"6,/c"})
    logs.update({"a.log": MONDAY + b"6,/cart\n"})
    with pytest.raises(BadInput, match="does not begin with"):
        logs.update({"a.log": MONDAY + b"6,/carts\n"})
    assert logs.stored() == {"a.log": MONDAY + b"6,/cart\n"}


@pytest.mark.filterwarnings("ignore:a.log is written as")
def test_the_advice_keeps_both_files_and_the_newer_file_can_grow(logs):
    logs.update({"a.log": MONDAY})
    logs.update({"a.log": b"Tuesday\n"}, update=False)
    logs.update({"a.log": b"Tuesday\nnoon\n"})
    assert sorted(logs.stored().values()) == [b"Tuesday\nnoon\n", MONDAY]


def test_other_chunks_or_another_compression_of_the_same_text_change_nothing(cluster, tmp_path):
    files = DDFS(cluster)
    (tmp_path / "a.log").write_bytes(MONDAY)
    files.chunk("logs", tmp_path / "a.log", chunk_size=9)
    assert files.chunk("logs", tmp_path / "a.log", update=True).left_out == ["a.log"]
    for time in (1, 2):
        packed = io.BytesIO(gzip.compress(MONDAY, mtime=time))
        stored = files.push("logs", [(packed, "b.gz")], update=True)
    assert stored.left_out == ["b.gz"]


def test_a_grown_input_without_a_name_is_refused(cluster):
    files = DDFS(cluster)
    for text in (MONDAY, MONDAY, b"Tuesday\n"):
        files.chunk("logs", io.BytesIO(text), update=True)
    assert len(files.urls("logs")) == 2
    with pytest.raises(BadInput, match="already has a part of the input"):
        files.chunk("logs", io.BytesIO(MONDAY + b"more\n"), update=True)


def test_concurrent_updates_store_each_file_once(cluster):
    def update(number):
        named = (io.BytesIO(MONDAY * 2), f"{number % 4}.log")
        DDFS(cluster).push("logs", [named], update=True)

    DDFS(cluster).push("logs", [(io.BytesIO(MONDAY), "0.log")])
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(update, range(8)))
    assert [file.read() for file in DDFS(cluster).pull("logs")] == [MONDAY * 2] * 4
