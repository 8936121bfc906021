"""Jobs of Disco's programs, submitted from this process."""

import io
import json
import pickle
import socket
import struct
import zlib
from types import SimpleNamespace
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

import pytest

import peerdisco
from peerdisco.disco import comm
from peerdisco.disco.comm import post_control
from peerdisco.disco.core import Disco, Job, result_iterator
from peerdisco.disco.ddfs import DDFS
from peerdisco.disco.error import CommError, DiscoError
from peerdisco.disco.worker.classic import func
from peerdisco.disco.worker.classic.worker import Worker
from peerdisco.disco.worker.pipeline.worker import Stage


@pytest.fixture
def master(nodes):
    return Disco(f"http://{nodes[0].address}")


def records(job):
    return sorted(result_iterator(job.wait()))


def once(entry, params):
    yield entry, 1


def measured(fd, size, url):
    yield len(fd), fd.url == url, next(fd), len(fd.read())


def test_the_file_of_a_reader_tells_its_length_and_its_url(master, tmp_path):
    def process(interface, state, label, entries):
        for entry in entries:
            interface.output(0).add(entry, 1)

    text = tmp_path / "text"
    text.write_text("a\nbc\n")
    told = (5, True, b"a\n", 3)
    inputs = [str(text), text.as_uri(), "raw://word"]
    expected = [((4, True, "word", 0), 1), (told, 1), (told, 1)]
    stage = Stage("read", process=process, input_chain=[func.task_input_stream, measured])
    for job in ({"map": once, "map_reader": measured}, {"pipeline": [("split", stage)]}):
        assert expected == records(Job(master=master).run(input=inputs, **job))
    assert [told] == list(master.result_iterator([text.as_uri()], reader=measured))
    _, chunks = master.ddfs.chunk("measured", [str(text)], reader=measured)
    assert [told] == list(master.result_iterator(chunks))


def test_the_reader_of_a_reduce_gets_what_the_map_wrote(master):
    def doubled(fd, size, url):
        return ((key * 2, value) for key, value in func.chain_reader(fd, size, url))

    job = Job(master=master)
    job.run(input=["raw://a"], map=once, reduce=func.nop_reduce, reduce_reader=doubled)
    assert [("aa", 1)] == records(job)


@pytest.mark.ci
def test_streams_without_the_usual_first_one_open_their_inputs_themselves(master):
    def rows(stream, size, url, params):
        return io.StringIO(url.removeprefix("rows://")), size, url

    job = Job(master=master).run(input=["rows://7"], map=once, map_input_stream=[rows])
    assert [("7", 1)] == records(job)


def test_a_raw_url_is_text_for_every_reader(master):
    job = Job(master=master).run(input=["raw://a"], map=once, map_reader=func.chain_reader)
    assert [("a", 1)] == records(job)
    for reader in (func.chain_reader, func.task_input_stream, None):
        assert ["a"] == list(master.result_iterator(["raw://a"], reader=reader))


@pytest.mark.ci
@pytest.mark.ci
def test_attributes_that_disco_does_not_know_are_no_options(master):
    class Own(Job):
        gpus, output_format, split_size = 64, "report", 0.2
        map = staticmethod(once)

    assert len(list(records(Own(master=master).run(input=["raw://a"])))) == 1


def test_a_job_without_functions_returns_its_inputs(master):
    master.ddfs.tag("some", [["raw://c"]])
    job = Job(master=master).run(input=["raw://a", ["raw://b", "raw://B"], "tag://some"])
    assert [["raw://a"], ["raw://b", "raw://B"], ["raw://c"]] == job.wait()
    assert ("ready", job.wait()) == master.results(job.name)
    assert [] == Job(master=master).run().wait()


@pytest.mark.ci
def test_the_pack_of_a_job_is_submitted_again_as_it_is(master):
    job = Job(master=master).run(input=["raw://a"], map=once)
    job.wait()
    pack = job.jobpack()
    again = Job(master.submit(pack.dumps()), master)
    assert job.name != again.name
    assert [("a", 1)] == records(again)
    pack.jobdict["inputs"] = ["raw://b"]
    with pytest.raises(DiscoError, match="was changed"):
        master.submit(pack.dumps())


@pytest.mark.ci
def test_a_dir_url_without_a_port_is_resolved_through_the_jobs_cluster(master):
    job = Job(master=master).run(input=["raw://a"], map=once)
    job.wait()
    ((_, (_, urls)),) = post_control(master.cluster, "get_results", [0, [job.name]])
    ((index,),) = urls
    assert index.startswith("dir://127.0.0.1/")
    native = peerdisco.Job(peer=master.cluster).run(input=urls, map=func.nop_map)
    assert [("a", 1)] == list(native.result())
    assert [("a", 1)] == list(peerdisco.result_iterator(urls, peer=master.cluster))
    assert [("a", 1)] == list(master.result_iterator([index]))


@pytest.mark.ci
def test_a_reserved_attribute_is_not_found(master):
    master.ddfs.tag("some", [["raw://c"]])
    master.ddfs.setattr("some", "own", "1")
    with pytest.raises(CommError, match="without ddfs:") as raised:
        master.ddfs.setattr("some", "ddfs:own", "1")
    assert (404, {"own": "1"}) == (raised.value.code, master.ddfs.attrs("some"))


def test_functions_find_the_helpers_for_text_and_errors_without_an_import(master):
    def converted(entry, params):
        yield bytes_to_str(str_to_bytes(entry)), DataError.__name__  # noqa: F821

    job = Job(master=master).run(input=["raw://a"], map=converted)
    assert [("a", "DataError")] == records(job)


@pytest.mark.ci
def test_a_plain_request_returns_its_response_or_raises_with_the_status(master):
    with comm.request("GET", f"{master.master}/disco/version") as response:
        assert (200, b'"0.5.4"') == (response.status, response.read())
    with pytest.raises(CommError) as raised:
        comm.request("GET", f"{master.master}/ddfs/tag/missing")
    assert 404 == raised.value.code


@pytest.mark.ci
def test_a_plain_request_bypasses_proxies(master, monkeypatch):
    with socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))  # it refuses connections
        monkeypatch.setenv("http_proxy", f"127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        with comm.request("GET", f"{master.master}/disco/version") as response:
            assert 200 == response.status


@pytest.mark.ci
def test_a_request_takes_and_returns_text(master):
    assert '"0.5.4"' == master.request("/disco/version")
    assert b'"0.5.4"' == master.request("/disco/version", as_bytes=True)
    assert "unknown job" in master.request("/disco/ctrl/get_results", '[0, ["none@1"]]')


@pytest.mark.ci
def test_the_file_system_returns_what_disco_s_did(master):
    DDFS(master.ddfs.master).put("shapes", [["raw://a"], ["raw://b"]])
    tag, blobs = master.ddfs.get("shapes"), master.ddfs.blobs("shapes")
    assert [["raw://a"], ["raw://b"]] == json.loads(json.dumps(tag))["urls"] == blobs
    assert ("shapes", ["raw://a"], [["raw://b"]]) == (tag.name, next(blobs), list(blobs))
    assert tag == master.ddfs._download(f"{master.master}/ddfs/tag/shapes")
    assert "deleted" == master.ddfs.delattr("shapes", "none") == master.ddfs.delete("shapes")


@pytest.mark.ci
def test_a_job_may_use_the_names_of_peerdisco_s_own_attributes(master):
    class Own(Job):
        status = "nightly"

        def submit(self, urls):
            return self.run(input=urls)

        def map(self, entry, params):
            yield entry, (self.cluster, self.settings["DISCO_DEBUG"])

    job = Own()
    job.disco, job.cluster = master, 3
    assert [("a", (3, "off"))] == sorted(result_iterator(job.submit(["raw://a"]).wait(show=True)))
    assert job.stageresults("map")
    assert ([], "ready") == (job.oob_list(), job.jobinfo()["active"])


@pytest.mark.ci
def test_a_raw_url_is_not_decoded_and_an_empty_one_has_no_entry(master):
    texts = ["100%25", "a%2Fb"]
    urls = [f"raw://{text}" for text in texts]
    job = Job(master=master).run(input=[urls[0], [urls[1]], "raw://"], map=once)
    assert [(text, 1) for text in texts] == records(job)
    assert texts == list(master.result_iterator([*urls, "raw://"]))
    assert texts == list(master.result_iterator(master.ddfs.chunk("literal", urls)[1]))


def test_a_link_to_a_deleted_tag_is_skipped_but_a_missing_input_is_not(master):
    master.ddfs.put("day:2", [["raw://kept"]])
    master.ddfs.put("week", [["tag://day:1"], ["tag://day:2"]])
    with pytest.warns(Warning, match="day:1"):
        job = Job(master=master).run(input=["tag://week"], map=once)
    assert [("kept", 1)] == records(job)
    with pytest.raises(DiscoError, match="day:1"):
        Job(master=master).run(input=["tag://day:1"], map=once).wait()


def test_a_stage_needs_no_process(master):
    stage = Stage("make", done=lambda interface, state: interface.output(0).add("a", 1))
    job = Job(master=master).run(input=["raw://x"], pipeline=[("split", stage)])
    assert [("a", 1)] == records(job)


@pytest.mark.ci
def test_a_cleaned_job_is_unknown_but_its_results_stay(master):
    job = Job(master=master).run(input=["raw://a"], map=once)
    urls = job.wait(clean=True)
    assert [("a", 1)] == list(result_iterator(urls))
    assert ("unknown job", []) == job.results()
    assert job.name not in [name for _, _, name in master.joblist()]


def test_a_classic_job_is_described_by_disco_s_keys(master):
    job = Job(master=master).run(input=["raw://a"], map=once, reduce=func.nop_reduce, partitions=3)
    expected = {"input": ["raw://a"], "map?": True, "reduce?": True, "nr_reduces": 3}
    assert expected.items() <= job.jobpack().jobdict.items()
    assert "peerdisco.worker" == job.jobinfo()["worker"]


def test_a_reduce_appends_records_that_are_not_pairs(master):
    def keys(entries, out, params):
        for key, count in entries:
            out.append(key)
            out.append([key])
            out.add(key, count)

    job = Job(master=master).run(input=["raw://ab"], map=once, reduce=keys)
    assert ["ab", ["ab"], ("ab", 1)] == list(result_iterator(job.wait()))


def test_an_output_stream_needs_no_close(master):
    def plain(stream, partition, url, params):
        return SimpleNamespace(add=lambda key, value: stream.write(f"{key}={value}\n".encode()))

    streams = (func.reduce_output_stream, plain)
    job = Job(master=master)
    job.run(input=["raw://a"], map=once, reduce=func.nop_reduce, reduce_output_stream=streams)
    assert [b"a=1\n"] == list(result_iterator(job.wait(), reader=None))


@pytest.mark.ci
def test_each_loop_of_a_stage_sees_its_whole_input(master, tmp_path):
    def process(interface, state, label, entries):
        first = next(iter(entries))
        interface.output(0).add(first, (list(entries), list(entries)))

    (tmp_path / "text").write_text("a\nb\n")
    stages = [("split", Stage("read", process=process))]
    job = Job(master=master).run(input=[str(tmp_path / "text")], pipeline=stages)
    assert [(b"a\n", ([b"a\n", b"b\n"], [b"a\n", b"b\n"]))] == records(job)


class Uninstalled:
    def __reduce__(self):
        return __import__, ("installed_nowhere",)


@pytest.mark.ci
def test_a_module_that_no_node_has_does_not_use_up_a_hundred_retries(master):
    job = Job(master=master).run(input=["raw://a"], map=once, params=Uninstalled())
    with pytest.raises(DiscoError, match="installed_nowhere"):
        job.wait()
    assert job.jobinfo()["pipeline"][0][5] < 10


@pytest.mark.ci
def test_discos_client_gets_a_text_chunk_in_discos_format(master, nodes, tmp_path):
    """It is read here as Disco's `chain_reader` does: by struct, zlib and pickle."""
    lines = [b"line %d \xc3\xa4\n" % number for number in range(30_000)]
    (tmp_path / "text").write_bytes(b"".join(lines))
    peerdisco.DDFS(nodes[0].address).chunk("converted", [str(tmp_path / "text")])
    base = f"http://{nodes[0].address}"
    with urlopen(f"{base}/ddfs/tag/converted") as response:
        [[url]] = json.load(response)["urls"]
    found = []
    with urlopen(Request(base + urlsplit(url).path, headers={"Range": "bytes=0-99"})) as response:
        while head := response.read(14):
            version, compressed, check, size = struct.unpack("<BBIQ", head)
            hunk = io.BytesIO(zlib.decompress(response.read(size)))
            assert (129, 1, check) == (version, compressed, zlib.crc32(hunk.getvalue()))
            while hunk.tell() < len(hunk.getvalue()):
                found.append(pickle.load(hunk, encoding="bytes"))
    assert lines == found


def test_items_of_a_worker_that_are_named_like_resources_remain_its_own(master):
    job = Job(master=master, worker=Worker(labels=["not spam"], gpus=8))
    assert [("a", 1)] == records(job.run(input=["raw://a"], map=once))
