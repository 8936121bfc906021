"""Jobs read whole files from where their URLs say, or fail by name."""

import io
import zipfile

import fsspec
import pytest
from fsspec.asyn import AsyncFileSystem
from fsspec.registry import _registry
from fsspec.utils import infer_storage_options

from peerdisco import Job
from peerdisco.client import BadInput
from peerdisco.functions import this_inputs

pytestmark = pytest.mark.ci

OLD = b"old line\n" * 20_000


class Bucket(fsspec.AbstractFileSystem):
    """Like s3fs: keeps listings, opens a folder as an empty file, and reads in ranges."""

    protocol = "bucket"
    cachable = True

    @classmethod
    def _strip_protocol(cls, path):
        return infer_storage_options(path)["path"].strip("/") if "://" in path else path.strip("/")

    def invalidate_cache(self, path=None):
        self.dircache.clear()

    def ls(self, path, detail=True, **_):
        path = self._strip_protocol(path)
        if path not in self.dircache:
            prefix, found = path and f"{path}/", {}
            for key, data in self.objects.items():
                if key.startswith(prefix):
                    name, slash, _ = key.removeprefix(prefix).partition("/")
                    file = {"type": "file", "size": len(data), "ETag": hash(data)}
                    found[name] = {"type": "directory", "size": 0} if slash else file
            self.dircache[path] = [{"name": prefix + name, **found[name]} for name in found]
        return self.dircache[path]

    def _open(self, path, **_):
        first = self.objects.get(path, b"")
        if (later := self.next_versions.pop(path, None)) is None:
            return io.BytesIO(first[: self.delivered])
        self.objects[path] = later
        return io.BytesIO(first[:900] + later[900 : len(first)])


@pytest.fixture
def bucket(monkeypatch):
    class Own(Bucket):
        objects = {"logs/a.log": b"a\n", "logs/2026/b.log": b"b\n"}  # noqa: RUF012
        next_versions = {}  # noqa: RUF012
        delivered = None

    monkeypatch.setitem(_registry, "bucket", Own)
    monkeypatch.setattr(fsspec, "available_protocols", lambda: ["bucket", "zip"])
    return Own


def read(url, **more):
    """The lines of a job's inputs, each with the name of its input."""
    job = Job().run(
        runner="inline", input=[url], map=lambda line, _: [(this_inputs()[0], line)], **more
    )
    return list(job.result())


def test_matches_keep_the_host_and_the_login(bucket):
    place = "bucket://ada:secret@host:21"
    assert read(f"{place}/logs/*.log") == [(f"{place}/logs/a.log", "a\n")]
    assert read(f"{place}/l*/*/b.log") == [(f"{place}/logs/2026/b.log", "b\n")]


def test_matches_keep_their_archive(tmp_path):
    with zipfile.ZipFile(tmp_path / "all.zip", "w") as archive:
        archive.writestr("in/a.txt", "a\n")
        archive.writestr("in/b.txt", "b\n")
    place = f"::file://{tmp_path}/all.zip"
    expected = [(f"zip://in/a.txt{place}", "a\n"), (f"zip://in/b.txt{place}", "b\n")]
    assert expected == read(f"zip://in/*{place}") == read(f"zip://**{place}")


def test_a_pattern_finds_what_is_there_now(bucket):
    assert len(read("bucket://host/logs/*.log")) == 1
    bucket.objects["logs/c.log"] = b"c\n"
    assert len(read("bucket://host/logs/*.log")) == 2


def test_a_folder_is_refused_unless_its_files_match_too(bucket):
    for url in ("bucket://host/logs/2026/", "bucket://host/logs/*"):
        with pytest.raises(BadInput, match=r"is a folder.* as in bucket://host/logs/2026/\*"):
            read(url)
    with pytest.raises(OSError, match=r"bucket://host/logs/2026: .*it is a folder"):
        read("bucket://host/logs/2026")
    assert sorted(line for _, line in read("bucket://host/logs/**")) == ["a\n", "b\n"]


@pytest.mark.parametrize("later", [OLD.upper(), OLD.upper() * 2, OLD[:5000]], ids=len)
def test_an_object_that_is_replaced_between_two_ranges_is_refused(bucket, later):
    bucket.objects["x"], bucket.next_versions["x"] = OLD, later
    with pytest.raises(OSError, match=r"bucket://host/x: .*changed while it was being read"):
        read("bucket://host/x")


@pytest.mark.quick
def test_an_object_that_is_edited_and_grows_is_refused(bucket, monkeypatch):
    def edited(self, path, **_):
        content, self.objects[path] = self.objects[path], OLD[:9000] + b"new" + OLD[9003:] + b"x\n"
        return io.BytesIO(content)

    bucket.objects["x"] = OLD
    monkeypatch.setattr(bucket, "_open", edited)
    with pytest.raises(OSError, match=r"bucket://host/x: .*changed while it was being read"):
        read("bucket://host/x")


@pytest.mark.quick
def test_a_remote_file_may_grow(bucket):
    bucket.objects["x"], bucket.next_versions["x"] = OLD, OLD + b"more\n"
    assert OLD.decode() == "".join(line for _, line in read("bucket://host/x"))


@pytest.mark.quick
def test_a_transfer_that_ends_early_is_refused(bucket):
    bucket.objects["x"], bucket.delivered = OLD, 900
    with pytest.raises(OSError, match=r"bucket://host/x: .*ended after 900 of 180000 bytes"):
        read("bucket://host/x")


def test_a_file_of_the_node_may_be_replaced_or_grow_but_not_be_rewritten(tmp_path):
    path = tmp_path / "app.log"

    def lines_despite(change):
        def reader(file, size, url):
            yield file.readline()
            change()
            yield from file

        path.write_bytes(OLD)
        return b"".join(line for _, line in read(f"file://{path}", map_reader=reader))

    def grow():
        with path.open("ab") as file:
            file.write(b"more\n")

    (tmp_path / "next").write_bytes(b"new\n")
    assert lines_despite(lambda: (tmp_path / "next").replace(path)) == OLD
    assert lines_despite(grow) == OLD + b"more\n"
    for content in (b"", OLD.upper() * 2):
        with pytest.raises(OSError, match=r"app\.log was \w+ while it was being read"):
            lines_despite(lambda content=content: path.write_bytes(content))


def test_a_pattern_matches_tags_as_files(files, servers, monkeypatch):
    monkeypatch.setitem(fsspec.config.conf, "ddfs", {"peer": servers.addresses[0]})
    files.pipe({"logs/a.txt": b"a\n", "logs/b.csv": b"b\n"})
    assert read("ddfs://logs/*.txt") == [("ddfs://logs/a.txt", "a\n")]


class Misleading(AsyncFileSystem):
    """Lists a size that is not that of the content, as stores do that unpack what they send."""

    protocol = "misleading"
    cachable = False

    async def _info(self, path, **_):
        listed, _, encoding = path.split("/")
        return {"name": path, "type": "file", "size": int(listed), "contentEncoding": encoding}

    async def _cat_file(self, path, start=None, end=None, **_):
        return (b"%099d\n" % 0 * (int(path.split("/")[1]) // 100))[start:end]


@pytest.mark.parametrize(
    ("name", "outcome"),
    [
        ("100/500/gzip", 5),
        ("900/500/gzip", 5),
        ("2000000/3000000/gzip", 30_000),
        ("100000000/500/gzip", "Content-Encoding"),
        ("100/500/identity", 5),
        ("70000000/500/UTF-8", "ended after"),
        ("900/500/identity", "ended after 500 of 900"),
        ("2000000/3000000/identity", "more than the 2000000 bytes"),
        ("3000000/2000000/identity", "ended after"),
    ],
)
def test_content_of_another_size_than_is_listed_is_read_whole_or_refused(
    name, outcome, monkeypatch
):
    monkeypatch.setitem(_registry, "misleading", Misleading)
    monkeypatch.setattr(fsspec, "available_protocols", lambda: ["misleading"])

    if isinstance(outcome, int):
        assert outcome == len(read(f"misleading://{name}"))
    else:
        with pytest.raises(OSError, match=outcome):
            read(f"misleading://{name}")
