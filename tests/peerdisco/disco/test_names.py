"""The names of Disco's modules, as programs used them."""

import io
import pickle
from functools import partial
from importlib import import_module

import pytest

from peerdisco.disco import func, util, worker
from peerdisco.disco.error import DataError, DiscoError
from peerdisco.disco.jobpack import JobPack
from peerdisco.disco.task import REPLACED, Task
from peerdisco.disco.worker import task_io
from peerdisco.disco.worker.pipeline.worker import Stage, TaskInfo, input_hook
from peerdisco.spec.running_task import RUNNING, TaskFacts

pytestmark = pytest.mark.quick

NAMES = """
disco: JOBPACK_VERSION1 JOBPACK_VERSION2
disco.core: Job Disco result_iterator client_version
disco.core.Disco: submit config get_config set_config master_version ddfs nodeinfo joblist blacklist
    whitelist oob_get oob_list profile_stats new_job kill clean purge jobpack events rawevents
    stageresults results jobinfo check_results wait result_iterator
disco.job: Job SimpleJob JobChain JobPack
disco.job.Job: Worker run clean events kill jobinfo jobpack oob_get oob_list profile_stats purge
    results stageresults wait
disco.job.JobChain: wait walk inputs purge
disco.job.JobPack: dumps header contents offsets load
disco.error: DiscoError JobError DataError CommError
disco.ddfs: DDFS canonizetag canonizetags istag tagname relativizetag relativizetags InvalidTag
client.DDFS: attrs blobs delattr chunk delete exists findtags get getattr setattr urls list pull
    push put save tag tarblobs walk safe_name blob_name job_blob job_oob job_tag
disco.test: TestCase TestJob TestPipe TestServer FailedReply TestRunner
disco.compat: bytes_to_str str_to_bytes BytesIO StringIO http_server file
disco.fileutils: Chunker
disco.settings: DiscoSettings
disco.task: Task
disco.worker: Worker Params IDedInput ReplicaIter InputIter Input Output BaseOutput SerialInput
    ParallelInput MergedInput
disco.worker.Worker: bin defaults getitem get_modules jobdict jobenvs jobhome jobzip input output
    start run end main send get_input get_inputs get_task labelled_input_map concat_input
disco.worker.classic.worker: Worker Params Task get put this_inputs this_name this_master this_host
    this_partition data_err err msg
disco.worker.pipeline.worker: Worker Stage TaskInfo input_hook
disco.worker.classic.func: map partition combiner reduce reduce2 init default_partition noop nop_map
    make_range_partition nop_reduce sum_combiner sum_reduce notifier map_input_stream
    reduce_input_stream map_output_stream reduce_output_stream
disco.func: map partition combiner reduce reduce2 init default_partition chain_reader
disco.worker.task_io: task_input_stream task_output_stream disco_output_stream disco_input_stream
    chain_reader old_netstr_reader string_input_stream gzip_reader gzip_line_reader re_reader
    plain_output_stream DiscoPlainOut chain_stream default_stream gzip_stream gzip_line_stream
    StreamCombiner InputStream OutputStream
disco.util: kvgroup kvify key iskv iterify isiterable listify flatten chainify partition dsorted
    ilen shuffled reify argcount globalize hexhash format_size urlsplit urljoin schemesplit localize
    urlresolve urltoken netloc jobname external deref parse_dir proxy_url read_index ispartitioned
    inputexpand inputlist save_oob load_oob unix_sort disk_sort sort_reader encode decode
"""
OF_TASKS = """
host jobname master taskid stage group group_label group_host grouping jobfile jobpack jobobjs
disco_port put_port ddfs_data disco_data uid jobpath taskpath outputs path url output output_path
output_filename makedirs get put
"""


def found(path):
    """A module, or a class in one."""
    try:
        return import_module(path)
    except ModuleNotFoundError:
        module, _, name = path.rpartition(".")
        return getattr(import_module(module), name)


def test_every_name_of_disco_is_there():
    lines = NAMES.replace("\n    ", " ").strip().splitlines()
    missing = [
        f"{path}.{name}"
        for path, _, names in (line.partition(":") for line in lines)
        for name in names.split()
        if not hasattr(found(f"peerdisco.{path}"), name)
    ]
    assert missing == []


@pytest.fixture
def running(monkeypatch):
    facts = TaskFacts("job@1:2:3", "n1", "map", 4, 5, 6, ("a.txt",))
    monkeypatch.setattr(RUNNING, "facts", facts)


def test_a_task_has_every_name_of_disco_or_says_what_replaces_it(running, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    there = {*dir(Task), *TaskFacts.__annotations__}
    assert {*OF_TASKS.split()} - there == {*REPLACED}
    for name in REPLACED:
        with pytest.raises(AttributeError, match=f"Task.{name} is not supported: .{{20}}"):
            getattr(Task, name)
    assert (Task.group_host, Task.output_filename(7)) == ("n1", "map-6-n1-7")
    assert Task.path("x") == f"{Task.taskpath}/x" == f"{tmp_path}/x"


def test_a_file_of_records_is_sorted_by_key(tmp_path):
    path = tmp_path / "records"
    records = [(b"b", "\xff\0\1a"), (b"a", None), (b"b\1", [1]), (b"a", b"\xff" * 20000)]
    path.write_bytes(
        b"".join(b"%s\xff%s\0" % (key, util.encode(pickle.dumps(one))) for key, one in records)
    )
    util.unix_sort(str(path), "10%")
    for size in (7, 8192):
        with path.open("rb") as file:
            ordered = list(util.sort_reader(file, "records", read_buffer_size=size))
        assert ordered == [records[1], records[3], records[0], records[2]]
    with pytest.raises(DataError, match="Could not parse"):
        list(util.sort_reader(io.BytesIO(b"text\0"), "records"))


def test_inputs_are_read_in_turn_and_from_any_replica():
    files = {"a": [1, 2, 3], "b": [4], "c": [1, 2, 3, 5]}

    def open_some(url):
        yield from files[url]
        if url == "a":
            raise DataError("gone", url)

    assert list(worker.ReplicaIter(["a", "c"])) == ["a", "c"]
    assert list(worker.InputIter(["a", "c"], open=open_some, start=1)) == [2, 3, 5]
    assert list(worker.ParallelInput(["c", "b"], open=open_some)) == [1, 4, 2, 3, 5]
    with pytest.raises(DataError, match=r"no replica can be read: .*gone"):
        list(worker.Input("a", open=open_some))
    with pytest.raises(DiscoError, match=r"IDedInput is not supported: read .* `Worker.input"):
        worker.IDedInput((None, 1))


def test_an_output_writes_to_that_of_the_task():
    written = []

    class Given:
        def add(self, key, value):
            written.append((key, value))

    output = worker.Output(Given())
    output.file.append("a")
    output.add("b", 1)
    assert written == [("a", None), ("b", 1)]
    with pytest.raises(DiscoError, match="map_output_stream"):
        worker.Output(Given(), open=open)


def test_plain_records_are_written_and_read_by_chains_of_streams(tmp_path):
    path = str(tmp_path / "plain")
    out = task_io.StreamCombiner(path, [task_io.task_output_stream, task_io.plain_output_stream])
    for key, value in [("ä b", 1), ("", "two\nlines")]:
        out.add(key, value)
    out.close()
    chain = [task_io.task_input_stream, partial(task_io.old_netstr_reader, head=b"")]
    with open(path, "rb") as file:
        entries = list(task_io.StreamCombiner(path, chain, fd=file))
    assert entries == [("ä b", "1"), ("", "two\nlines")]
    for damaged in (b"1 a 9 b\n", b"x", b"1 a"):
        with pytest.raises(DataError, match="damaged or truncated"):
            list(task_io.old_netstr_reader(io.BytesIO(damaged), None, path))


def test_a_stage_knows_its_task(running):
    assert Stage("map").taskinfo == TaskInfo("job@1:2:3", "n1", "map", "6-n1", 6)
    assert input_hook(None, [2, 1]) == [2, 1]


def test_prototypes_do_not_shadow_python_builtins():
    names = {}
    exec("from peerdisco.disco.func import *", names)
    assert "sum_reduce" in names
    assert not {"map", "reduce"} & names.keys()
    assert "output_stream.add" in func.reduce.__doc__


def test_the_parts_of_a_job_pack_are_found():
    pack = JobPack(2, {"prefix": "x"}, {}, b"zip", b"data")
    offsets, parts = zip(*pack.contents(), strict=True)
    assert list(offsets) == JobPack.offsets(io.BytesIO(pack.dumps()))
    assert parts[2:] == (b"zip", b"data")
