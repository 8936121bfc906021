"""Disco's modules and helpers, without a cluster."""

import io
import pickle
import subprocess
import sys
import time

import pytest

from peerdisco.client.errors import NotFound
from peerdisco.disco import comm, compat, ddfs, util, worker
from peerdisco.disco.core import Continue, Disco
from peerdisco.disco.error import CommError, DataError, DiscoError, JobError
from peerdisco.disco.fileutils import (
    AtomicFile,
    Chunker,
    DiscoOutput,
    DiscoOutputStream,
    DiscoOutputStream_v1,
    DiscoZipFile,
    unzipped,
)
from peerdisco.disco.job import PARAMETERS, Job
from peerdisco.disco.jobpack import JobPack
from peerdisco.disco.nodes import named_modules
from peerdisco.disco.settings import DEFAULTS, DiscoSettings
from peerdisco.disco.task import Task
from peerdisco.disco.worker.arguments import adapted
from peerdisco.disco.worker.classic import modutil
from peerdisco.disco.worker.classic import worker as classic
from peerdisco.disco.worker.classic.func import chain_reader, re_reader
from peerdisco.disco.worker.pipeline import worker as pipeline
from peerdisco.disco.worker.stages import overridden, own_items
from peerdisco.errors import NoCluster

pytestmark = pytest.mark.ci

MODULES = """
core job util ddfs error func settings compat task test schemes schemes.scheme_http comm worker
worker.task_io worker.simple worker.classic worker.classic.func worker.classic.worker
worker.classic.external worker.pipeline worker.pipeline.worker eventmonitor fileutils
worker.classic.modutil worker.modutil
"""


def test_old_imports_work_where_they_are_installed_and_nowhere_else():
    code = f"""
try:
    import disco
except ImportError:
    from peerdisco.program.disco_imports import install
    install()
import importlib
for name in {MODULES.split()!r}:
    module = importlib.import_module("disco." + name)
    assert module.__name__.startswith("peerdisco.disco."), module
import disco.core, peerdisco.disco.core
assert disco.core is peerdisco.disco.core
try:
    import disco.nothing
except ModuleNotFoundError as error:
    print(error)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("No module named 'disco.nothing'\n", "")


def test_any_module_may_be_imported_first():
    code = f"""
import importlib, sys
for name in {MODULES.replace("schemes.scheme_http", "nodes").split()!r}:
    for loaded in [one for one in sys.modules if one.startswith("peerdisco.disco")]:
        del sys.modules[loaded]
    importlib.import_module("peerdisco.disco." + name)
"""
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.quick
def test_urls_are_taken_apart_as_in_disco():
    assert ("http", ("host", "8989"), "path") == util.urlsplit("disco://host/path")
    assert ("tag", ("", ""), "t") == util.urlsplit("tag://t")
    assert ("tag", ("h", "1"), "t") == util.urlsplit("tag://u:token@h:1/t")
    local = util.urlsplit("disco://h/ddfs/x", localhost="h", ddfs_data="/data", disco_data="/jobs")
    assert ("file", ("", ""), "/data/x") == local
    assert "http://h:8989/x" == util.urlresolve("disco://h/x")
    assert ("token", None) == (util.urltoken("tag://u:token@h/t"), util.urltoken("tag://h/t"))


@pytest.mark.quick
@pytest.mark.parametrize("peer", ["h", "h:8989", "h,i:1", "http://h:8989/", "disco://h"])
def test_a_tag_resolves_to_http_however_the_cluster_is_named(monkeypatch, peer):
    monkeypatch.setenv("PEERDISCO", peer)
    assert "http://h:8989/ddfs/tag/t" == util.urlresolve("tag://t")


@pytest.mark.quick
def test_helpers_do_what_disco_s_did(tmp_path):
    assert ([2, 3], [1]) == util.partition([1, 2, 3], lambda number: number > 1)
    assert [1, 2, 3, 4, 5] == list(util.dsorted([5, 3, 1, 4, 2], 2, tmp_path))
    pairs = [("b", {}), ("a", 2), ("b", None), ("a", 1)]
    ordered = [("a", 2), ("a", 1), ("b", {}), ("b", None)]
    assert ordered == list(util.disk_sort(None, pairs, f"{tmp_path}/sorted", "10%"))
    assert [("a", None), ("a", 1)] == list(map(util.kvify, ["a", ("a", 1)]))
    assert (["x"], [None]) == (util.listify("x"), util.listify(None))
    assert (util.dsorted, 4) == (util.reify("peerdisco.disco.util.dsorted"), util.reify("2 + 2"))
    assert "1.5KB" == util.format_size(1536)
    for url in ("tag://disco:results:job@1:2:3", "job://node/job@1:2:3/0/0/0"):
        assert "job@1:2:3" == util.jobname(url)
    with pytest.raises(DiscoError, match="keep the name"):
        util.jobname("blob:b3-0")


@pytest.mark.quick
def test_a_chain_reader_reads_lines_as_bytes():
    assert [b"a\r\n", b"b"] == list(chain_reader(io.BytesIO(b"a\r\nb")))
    assert [(b"a",), (b"b",)] == list(re_reader(b"(.);", io.BytesIO(b"a;b;"), 4, "x"))


@pytest.mark.quick
def test_records_are_written_and_read_in_disco_s_format(tmp_path):
    records = [("word", number) for number in range(3000)]
    whole = [part for size in (1, 10**9) for part in Chunker(size).chunks(records)]
    assert len(whole) == 2, "a hunk is not cut"
    for data in whole:
        assert records == list(chain_reader(io.BytesIO(data)))
        with pytest.raises(DataError, match="damaged"):
            list(chain_reader(io.BytesIO(data[:50] + b"?" + data[51:])))
        assert list(chain_reader(io.BytesIO(data[:-30]), ignore_corrupt=True)) == []

    class Named(DiscoOutputStream_v1):
        def add(self, key, value):
            self.append({key: value})

    class Written(Named, DiscoOutput):
        pass

    written = Written(str(tmp_path / "out"))
    written.add("a", 1)
    written.close()
    assert [{"a": 1}] == list(chain_reader(io.BytesIO((tmp_path / "out").read_bytes())))
    lines = io.BytesIO()
    DiscoOutputStream(lines, version=0).add("key", 7)
    assert lines.getvalue() == b"3 key 1 7\n"


@pytest.mark.quick
def test_an_archive_holds_files_and_modules(tmp_path):
    (tmp_path / "deep").mkdir()
    for name in ("a.txt", "deep/b.txt", "deep/c.pyc"):
        (tmp_path / name).write_text(name)
    archive = DiscoZipFile()
    archive.writepath(str(tmp_path), exclude=(".pyc",))
    archive.writemodule("json", "lib/json.py")
    archive.close()
    files = unzipped(archive.dumps())
    assert [*files] == [f"{str(tmp_path)[1:]}/{name}" for name in ("a.txt", "deep/b.txt")] + [
        "lib/json.py"
    ]


@pytest.mark.quick
def test_a_job_pack_has_disco_s_format():
    pack = JobPack(2, {"prefix": "x"}, {"A": "b"}, b"zip", b"data")
    data = pack.dumps()
    assert b"\xd5\xc0\x00\x02\x00\x00\x00\x80" == data[:8]
    assert vars(pack) == vars(JobPack.load(io.BytesIO(data)))
    with pytest.raises(DiscoError, match="invalid header"):
        JobPack.load(io.BytesIO(b"\0" * 200))


@pytest.mark.quick
def test_errors_have_disco_s_names():
    assert "Job x failed: died" == str(JobError(Job("x"), "died"))
    assert issubclass(NoCluster, CommError)
    error = pickle.loads(pickle.dumps(DataError("gone", "http://x", 404)))
    assert "Unable to access resource (http://x): gone (404)" == str(error)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("error", "told", "code"),
    [
        (
            CommError("gone", "http://x", 404),
            "Unable to access resource (http://x): gone (404)",
            404,
        ),
        (NoCluster("gone"), "gone", None),
        (NotFound(404, "gone"), "gone", 404),
    ],
)
def test_any_failure_of_communication_is_a_data_error(error, told, code):
    for one in (error, pickle.loads(pickle.dumps(error))):
        assert isinstance(one, DataError)
        assert ("gone", code, told) == (one.msg, one.code, str(one))


@pytest.mark.quick
def test_modules_that_functions_only_name_are_found():
    def function(entry, params):
        return [(math.ceil(entry), lambda: base64.b64encode(params.re))]  # noqa: F821

    assert ["math", "base64"] == list(named_modules([function]))


@pytest.mark.quick
@pytest.mark.parametrize("usual", [classic.Worker, pipeline.Worker])
def test_overridden_worker_methods_and_custom_items_are_detected(usual):
    class Own(usual):
        def defaults(self):
            return {**super().defaults(), "more": 1}

        def start(self, task, job, **jobargs):
            pass

    assert (overridden(usual()), overridden(Own())) == ([], ["start"])
    assert own_items(Own(partitions=3)).items() >= {"more": 1, "partitions": 3}.items()


@pytest.mark.quick
def test_local_modules_are_found_with_their_files(tmp_path, monkeypatch):
    (tmp_path / "nearby.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    uses = lambda: (nearby, decimal)  # noqa: E731, F821 - what it names is not imported
    assert modutil.find_modules([uses]) == [("nearby", str(tmp_path / "nearby.py")), "decimal"]
    assert modutil.find_modules([uses], send_modules=False, exclude=["decimal"]) == ["nearby"]


def test_functions_find_disco_s_names_without_importing_them(monkeypatch):
    def function(url):
        msg(this_master())  # noqa: F821
        data_err("gone", url)  # noqa: F821

    assert [] == list(named_modules([function]))
    monkeypatch.setenv("DISCO_MASTER", "http://here:1")
    code = """
from peerdisco.disco.nodes import prepare
prepare(())
msg(this_master())
for fail in (lambda: err("no"), lambda: data_err("gone", "raw://x")):
    try:
        fail()
    except Exception as error:
        print(type(error).__name__, error)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == [
        "http://here:1",
        "PeerdiscoError no",
        "DataError Unable to access resource (raw://x): gone",
    ], done.stderr


@pytest.mark.quick
def test_hdfs_output_and_redis_input_are_refused_with_alternatives():
    with pytest.raises(DiscoError, match="under a tag"):
        adapted({}, {"save_info": "hdfs,node:1,user,/dir/"}.get)
    with pytest.raises(DiscoError, match="let the functions of the job connect to it"):
        adapted({"input": ["raw://x", ["redis://host:1:0"]]}, {}.get)


@pytest.mark.quick
def test_required_modules_accept_a_directory_and_max_cores_accepts_a_string(tmp_path):
    (tmp_path / "__init__.py").write_text("LIMIT = 7")
    given = dict.fromkeys(PARAMETERS) | {"input": [], "required_files": {}, "retry_on": ()}
    given["required_modules"] = [("far_away", str(tmp_path))]
    arguments = adapted(given, {"scheduler": {"max_cores": "2"}}.get)
    assert 7 == sys.modules.pop("far_away").LIMIT
    assert (("far_away",), 2) == (arguments["required_modules"], arguments["max_cores"])
    given["required_modules"] = [("gone", "gone.py")]
    with pytest.raises(DiscoError, match="one of required_modules, is not a Python module"):
        adapted(given, {}.get)


@pytest.mark.quick
def test_inputs_with_replicas_may_be_partitioned():
    assert util.ispartitioned([["dir://a/x", "dir://b/x"], "dir://c/y"])
    assert not util.ispartitioned([["dir://a/x"], ["raw://x"]])
    assert not util.ispartitioned([])


@pytest.mark.quick
def test_several_tags_are_named_at_once():
    assert ["tag://a", "tag://b"] == ddfs.canonizetags(["a", "tag://b"])
    assert ["tag://a"] == ddfs.relativizetags("a", "tag://host/parent")


@pytest.mark.quick
def test_check_results_tells_whether_to_poll_again(monkeypatch):
    answers = iter(
        [NoCluster("away"), ("active", []), ("active", []), ("dead", []), ("ready", ["x"])]
    )

    def results(job, timeout):
        answer = next(answers)
        if isinstance(answer, Exception):
            raise answer
        return answer

    monkeypatch.setattr(Job, "results", results)
    disco = Disco("http://127.0.0.1:1")
    for _ in range(2):
        with pytest.raises(Continue):
            disco.check_results("x", time.time(), None, 0)
    with pytest.raises(JobError, match="Timeout"):
        disco.check_results("x", 0, 1, 0)
    with pytest.raises(JobError, match="Status dead"):
        disco.check_results("x", 0, 1, 0)
    assert ["x"] == disco.check_results("x", 0, 1, 0)


@pytest.mark.quick
def test_raw_events_are_lines_of_json(monkeypatch):
    events = [
        (1, ("2026/01/01 00:00:00", "n1", 'say "x"')),
        (2, ("2026/01/01 00:00:01", "n2", "b")),
    ]
    monkeypatch.setattr(Job, "events", lambda job, offset: iter(events[offset:]))
    told = Disco("http://127.0.0.1:1").rawevents("x", 1)
    assert '["2026/01/01 00:00:01","n2","b"]\n' == told


@pytest.mark.quick
def test_all_of_disco_s_settings_have_a_value(monkeypatch):
    monkeypatch.setenv("DISCO_ROOT", "/srv/{disco}")
    settings = DiscoSettings(DISCO_PORT=1)
    assert "/srv/{disco}/data" == settings["DISCO_DATA"]
    assert "/srv/{disco}/ddfs" == settings["DDFS_DATA"]
    assert "disco_1" == settings["DISCO_NAME"]
    assert settings["DISCO_JOB_OWNER"].startswith(settings["DISCO_USER"])
    assert not any("{DISCO_" in str(settings[name]) for name in DEFAULTS)
    with pytest.raises(KeyError):
        settings["DISCO_NOTHING"]


@pytest.mark.quick
@pytest.mark.parametrize("version", [0, 1])
def test_an_output_stream_leaves_its_file_open(version):
    file = io.BytesIO()
    stream = DiscoOutputStream(file, version=version)
    stream.add("a", "b")
    stream.close()
    assert file.getvalue()


@pytest.mark.quick
def test_urls_may_be_bytes_as_the_lines_of_a_map_are():
    assert ["raw", "a"] == util.schemesplit(b"raw://a")
    assert ("http", ("host", "1"), "path") == util.urlsplit(b"http://host:1/path")


@pytest.mark.quick
def test_an_atomic_file_appears_only_when_it_is_closed(tmp_path):
    path = tmp_path / "new" / "file"
    AtomicFile(str(path)).write(b"abandoned")
    with AtomicFile(str(path)) as file:
        file.write(b"whole")
        assert not path.exists()
    with comm.open_local(str(path)) as file:
        assert (5, f"file://{path}", b"whole") == (len(file), file.url, file.read())


@pytest.mark.quick
def test_the_persistent_hash_and_the_active_task_are_disco_s():
    assert 0x0CC175B9C0F1B6A831C399E269772661 == compat.persistent_hash("a")
    assert worker.active_task is Task


@pytest.mark.quick
def test_modules_are_found_with_what_they_import_and_a_missing_one_is_an_error(
    tmp_path, monkeypatch
):
    (tmp_path / "outer_one.py").write_text("import json, inner_one")
    (tmp_path / "inner_one.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    outer, inner = ((name, f"{tmp_path}/{name}.py") for name in ("outer_one", "inner_one"))
    uses = lambda: (outer_one.x, time.time(), random.random(), util.key)  # noqa: E731, F821
    assert [outer, inner, "time", "random"] == modutil.find_modules([uses])
    assert [outer, "time", "random"] == modutil.find_modules([uses], recurse=False)
    with pytest.raises(modutil.ModUtilImportError, match="misspelt"):
        modutil.find_modules([lambda: misspelt.x])  # noqa: F821


@pytest.mark.quick
def test_host_and_port_settings_are_the_fallback_for_the_master(monkeypatch):
    for name in ("PEERDISCO", "DISCO_MASTER"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DISCO_MASTER_HOST", "far")
    assert "http://far:8989" == DiscoSettings()["DISCO_MASTER"] == Disco().master
    monkeypatch.setenv("DISCO_PORT", "7")
    assert "http://far:7" == Disco().master
    monkeypatch.setenv("DISCO_MASTER", "http://named:1")
    assert "http://named:1" == Disco().master
    assert "http://given:7" == Disco(settings=DiscoSettings(DISCO_MASTER_HOST="given")).master


@pytest.mark.quick
def test_a_chain_reader_tells_netstrings_from_lines_that_begin_with_a_number():
    data = b"3 a b 600 " + b"x" * 600 + b"\n0  2 \n!\n"
    assert [("a b", "x" * 600), ("", "\n!")] == list(chain_reader(io.BytesIO(data)))
    with pytest.raises(DataError, match="truncated"):
        list(chain_reader(io.BytesIO(data[:-2])))
    assert 1 == len(list(chain_reader(io.BytesIO(data[:-2]), ignore_corrupt=True)))
    for line in (b"2024 was a year\n", b"3 men 12 dogs\n", b"1 2 3 4 5 6\n"):
        assert [line] == list(chain_reader(io.BytesIO(line)))
