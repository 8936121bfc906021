"""Attempts that restore stored outputs get what running would give them, or else run."""

import random
from datetime import UTC, datetime
from email.utils import formatdate

import pytest
from aiohttp import web
from msgspec.structs import replace

from peerdisco import functions
from peerdisco.messages import Input
from peerdisco.spec.input_versions import InputVersions
from peerdisco.spec.messages.task_messages import InputsLost, StoredTask
from peerdisco.spec.reports.warning_texts import NOT_CACHED
from tests.peerdisco.node.runner.cached_jobs import Jobs, unchanged, why, words
from tests.peerdisco.node.runner.conftest import bytes_of


@pytest.fixture
async def jobs(world):
    return Jobs(world, await world.pack({"map": words, "reduce": unchanged}))


@pytest.fixture
async def one(jobs):
    return await jobs.start("one")


def left_by(outcome):
    return StoredTask(b"key", outcome, 0.0)


def path_of(outcome, name=""):
    return f"{outcome.outputs[0].url.split('/', 3)[3].rpartition('/')[0]}/{name}"


def file_of(node, outcome, name):
    return bytes_of(node, path_of(outcome, name))


@pytest.mark.quick
async def test_large_cached_outputs_come_back_the_same(world, any_way):
    def noise(line, params):
        import random

        for key in range(12):
            yield key, random.Random(key).randbytes(200_000)

    jobs = Jobs(world, await world.pack({"map": noise, "reduce": unchanged}))
    one = await jobs.start("one")
    first = await jobs.run(one)
    assert ["data", "index"] == one.disk.files.list(path_of(first))
    again = await jobs.run(one)
    assert again.made_by
    for name in ("data", "index"):
        assert file_of(one, first, name) == file_of(one, again, name)


@pytest.mark.ci
async def test_cached_outputs_come_back_on_another_node_without_a_worker(jobs, one):
    two = await jobs.start("two")
    first = await jobs.run(one)
    await one.runner.forget("job@1")
    again = await jobs.run(two)
    assert not two.processes.started
    assert ("job@1", first.digest, (), 200) == (
        again.made_by,
        again.digest,
        again.log,
        again.records_out,
    )
    assert (1, b"", b"") == (len(jobs.entries), first.stamp, again.stamp)
    await jobs.check(one, again)


@pytest.mark.quick("moved-0-2-one", "moved-0-2-two", "movers die-0-2-one")
@pytest.mark.parametrize("name", ["one", "two"])
@pytest.mark.parametrize(("before", "now"), [(0, 2), (2, 0), (2, 2)])
@pytest.mark.usefixtures("any_way")
async def test_restored_outputs_are_listed_within_the_new_jobs_limit(jobs, one, name, before, now):
    node = one if name == "one" else await jobs.start(name)
    first = await jobs.run(one, cached=False, outputs_listed_max=before)
    again = await jobs.run(node, cached=False, stored=left_by(first), outputs_listed_max=now)
    fresh = await jobs.run(node, cached=False, outputs_listed_max=now)
    assert again.made_by
    assert [replace(output, url="") for output in fresh.outputs] == [
        replace(output, url="") for output in again.outputs
    ]
    assert (node is one) == (file_of(one, first, "data") is file_of(node, again, "data"))
    await one.runner.forget("job@1")
    for file in ("data", "index"):
        assert file_of(node, fresh, file) == file_of(node, again, file)


@pytest.mark.quick("streamed-data-two")
@pytest.mark.parametrize("name", ["one", "two"])
@pytest.mark.parametrize("file", ["data", "index"])
@pytest.mark.usefixtures("any_way")
async def test_any_damage_is_a_miss_that_leaves_the_source_alone(jobs, one, name, file):
    node = one if name == "one" else await jobs.start(name)
    first = await jobs.run(one, cached=False)
    data, draws = file_of(one, first, file), random.Random(1)
    good = bytes(data)
    places = [0, len(good) - 1, *draws.sample(range(len(good)), 3)]
    flipped = [good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in places]
    for bad in (b"", good[:-1], *flipped):
        data[:] = bad
        again = await jobs.run(node, cached=False, stored=left_by(first))
        assert "lost or damaged" in why(again)
        assert bad == file_of(one, first, file)
    await jobs.check(node, again)


@pytest.mark.quick
async def test_a_damaged_output_is_not_restored_again(jobs, one):
    first = await jobs.run(one, cached=False)
    again = await jobs.run(one, cached=False, stored=left_by(first))
    file_of(one, again, "data").reverse()
    assert isinstance(await jobs.reduce(one, again), InputsLost)
    await jobs.check(one, await jobs.run(one, cached=False, stored=left_by(first)))


@pytest.mark.quick
async def test_a_disk_without_links_gets_a_copy(jobs, one):
    def refuse(*arguments, **options):
        raise PermissionError

    one.disk.files.link = refuse
    first = await jobs.run(one, cached=False)
    again = await jobs.run(one, cached=False, stored=left_by(first))
    assert again.made_by
    await jobs.check(one, again)


@pytest.mark.quick
async def test_a_silent_node_is_waited_for_once(jobs, one, world):
    two = await jobs.start("two")
    first = await jobs.run(one, cached=False)
    one.disk.faults.slowness = 1e7
    for _ in range(3):
        assert "cannot be reached" in why(await jobs.run(two, cached=False, stored=left_by(first)))
    assert 1 == world.asked["shuffle/index"]


@pytest.mark.ci
async def test_outputs_are_restored_after_a_firewall_has_forgotten_the_connections(jobs, one):
    two = await jobs.start("two")
    first = await jobs.run(one, cached=False)
    assert (await jobs.run(two, cached=False, stored=left_by(first))).made_by

    async def drop(_):
        pass

    for shared in (two.rpc._calls, two.rpc._fetches):
        shared.current["one"].opened.result().send_bytes = drop
    again = await jobs.run(two, cached=False, stored=left_by(first))
    assert again.made_by
    await jobs.check(two, again)


@pytest.mark.ci
@pytest.mark.parametrize("final", [False, True])
async def test_a_collected_blob_is_a_miss_and_its_entry_is_replaced(jobs, one, world, final):
    await jobs.run(one, final=final)
    await world.ddfs.blobs.release_owners(("job@1", "tag"))
    assert "lost" in why(await jobs.run(one, final=final))
    again = await jobs.run(one, final=final)
    assert ("job@2", ()) == (again.made_by, again.warnings)


@pytest.mark.ci
async def test_results_and_side_results_belong_to_the_new_job(jobs, one, world):
    def putting(line, params):
        functions.put("seen", b"yes")
        yield line, 1

    jobs.pack = await world.pack({"map": putting})
    await jobs.run(one, final=True)
    again = await jobs.run(one, final=True)
    await world.ddfs.blobs.release_owners(("job@1", "tag"))
    for url in (again.side_results.url, *(output.url for output in again.outputs)):
        assert await world.read(url)
    assert again.made_by


@pytest.mark.ci
@pytest.mark.parametrize("final", [False, True])
async def test_final_results_and_intermediate_outputs_are_not_interchangeable(jobs, one, final):
    await jobs.run(one, final=final)
    assert "stored in different ways" in why(await jobs.run(one, final=not final))


@pytest.mark.ci
async def test_a_task_without_outputs_is_restored(jobs, one):
    await jobs.run(one, [Input(("raw://",))])
    again = await jobs.run(one, [Input(("raw://",))])
    assert ("job@1", ()) == (again.made_by, again.outputs)


@pytest.mark.quick
async def test_a_failure_to_store_is_a_warning(jobs, one, world):
    await jobs.run(one, cached=False, job="same@1")  # which fetches the pack
    await world.stop(world.ddfs)
    outcome = await jobs.run(one, job="same@1")
    assert "too few nodes could store them" in why(outcome, NOT_CACHED)
    assert [] == jobs.entries


@pytest.mark.ci
async def test_another_version_of_a_library_misses_the_cache_but_not_a_resume(jobs, one):
    jobs.libraries["numpy"] = "2.0"
    first = await jobs.run(one)
    jobs.libraries["numpy"] = "2.1"
    assert "numpy 2.0, and a node has 2.1" in why(await jobs.run(one))
    assert (await jobs.run(one, cached=False, stored=left_by(first))).made_by
    del jobs.libraries["numpy"]
    assert "a node has (missing)" in why(await jobs.run(one))
    jobs.libraries["pandas"] = "3.0"  # which the reduce has begun to use
    assert (await jobs.run(one)).made_by


@pytest.mark.ci
@pytest.mark.parametrize("earlier", ["0123abcd", ""], ids=["another build", "before 0.4.0"])
async def test_a_node_takes_nothing_from_the_cache_that_another_build_has_made(jobs, earlier):
    first = await jobs.run(await jobs.start("earlier", earlier))
    one = await jobs.start("one", "4567cdef")
    assert "another build of peerdisco" in why(await jobs.run(one))
    assert (await jobs.run(one)).made_by
    assert (await jobs.run(one, cached=False, stored=left_by(first))).made_by


@pytest.mark.ci
@pytest.mark.parametrize("name", ["jobname", "attempt", "taskid", "host"])
async def test_a_changed_task_attribute_that_was_read_is_a_cache_miss(jobs, one, world, name):
    jobs.pack = await world.pack({"map": lambda line, params: [(getattr(functions.Task, name), 1)]})
    stored = left_by(await jobs.run(one, cached=False, task=1))
    other = await jobs.run(await jobs.start("two"), cached=False, stored=stored, task=2)
    assert f"Task.{name}" in why(other)
    same = await jobs.run(one, cached=False, stored=stored, task=1)
    assert (name in ("taskid", "host")) == bool(same.made_by)


@pytest.mark.ci
async def test_the_origin_of_an_input_affects_the_cache_only_if_the_task_reads_it(jobs, one, world):
    made = await jobs.run(one, cached=False)
    output = made.outputs[0]
    kept = Input((output.url,), 0, output.size, 0, output.records, "job://a", made.digest)
    for function, is_same in (
        (lambda record, params: [record], True),
        (lambda record, params: [(functions.this_inputs()[0], 1)], False),
    ):
        jobs.pack = await world.pack({"map": function})
        await jobs.run(one, [kept], stored=None)
        assert (await jobs.run(one, [kept])).made_by
        assert is_same == bool((await jobs.run(one, [replace(kept, origin="job://b")])).made_by)


class Site:
    """Serves one text under any path but /gone; /latest redirects. `parts` counts ranges."""

    def __init__(self):
        self.text, self.headers, self.compresses, self.latest = "old\n", {}, False, "/a"
        self.parts = None

    async def serve(self, request):
        if request.path == "/gone":
            raise web.HTTPNotFound
        if request.path == "/latest":
            raise web.HTTPFound(self.latest)
        if self.parts is not None and "Range" in request.headers:
            self.parts += 1
            start, stop, _ = request.http_range.indices(len(self.text))
            headers = self.headers | {"Content-Range": f"bytes {start}-{stop - 1}/{len(self.text)}"}
            return web.Response(status=206, text=self.text[start:stop], headers=headers)
        response = web.Response(text=self.text, headers=self.headers)
        if self.compresses:
            response.enable_compression()
        return response


@pytest.fixture
async def site():
    site = Site()
    runner = web.ServerRunner(web.Server(site.serve), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    site.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
    yield site
    await runner.cleanup()


@pytest.mark.quick(
    "old0-new0-new-False-paths0",
    "old0-new0-new-False-paths1",
    "old0-new0-new-True-paths0",
    "old1-new1-new-False-paths0",
)
@pytest.mark.ci
@pytest.mark.parametrize("paths", [["a"], ["gone", "a"]])
@pytest.mark.parametrize("compresses", [False, True])
@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ({"ETag": '"1"'}, {"ETag": '"2"'}, "new"),
        (
            {"Last-Modified": formatdate(1e9, usegmt=True)},
            {"Last-Modified": formatdate(1e9 + 1, usegmt=True)},
            "new",
        ),
        ({"Last-Modified": formatdate(1e9, usegmt=True), "ETag": 'W/"1"'}, {}, "longer"),
    ],
)
async def test_a_document_is_restored_until_its_validator_changes(
    jobs, one, world, site, paths, compresses, old, new, text
):
    inputs = [Input(tuple(f"{site.url}/{path}" for path in paths))]
    site.headers, site.compresses = old, compresses
    await jobs.run(one, inputs, final=True)
    assert (await jobs.run(one, inputs, final=True)).made_by
    site.headers, site.text = old | new, f"{text}\n"
    assert [(text, 1)] == await world.results(await jobs.run(one, inputs, final=True))


@pytest.mark.quick
async def test_a_document_that_is_read_in_ranges_is_restored_too(jobs, one, site):
    site.parts, site.text, inputs = 0, "word" * 100_000, [Input((f"{site.url}/a",))]
    site.headers = {"ETag": '"1"', "Accept-Ranges": "bytes"}
    await jobs.run(one, inputs)
    assert site.parts
    assert (await jobs.run(one, inputs)).made_by
    site.headers["ETag"] = '"2"'
    assert "an input has changed" in why(await jobs.run(one, inputs))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("url", "info", "has_version"),
    [
        ("s3://a/b", {"ETag": '"1"', "mtime": 1e9}, True),
        ("sftp://a/b", {"mtime": datetime.fromtimestamp(1e9 - 9, UTC)}, True),
        ("sftp://a/b", {"mtime": datetime.fromtimestamp(1e9 - 1, UTC)}, False),
        ("ftp://a/b", {"modify": "20010909014600"}, True),
        ("ftp://a/b", {"modify": "20010909014639"}, False),
        ("ftp://a/b", {"modify": "Sep 9 01:46"}, False),
        ("memory://b", {"created": 1.0}, False),
        ("tar://b::file:///a.tar", {"mtime": 1}, False),
    ],
)
def test_fsspec_metadata_is_a_version_only_if_it_would_reveal_a_change(url, info, has_version):
    versions = InputVersions(1e9)
    versions.note_info(url, {"size": 5, **info})
    assert has_version == bool(versions.by_url[url])


@pytest.mark.ci
async def test_a_changed_redirect_target_is_a_cache_miss_despite_an_equal_etag(jobs, one, site):
    site.headers, inputs = {"ETag": '"1"'}, [Input((f"{site.url}/latest",))]
    await jobs.run(one, inputs)
    site.latest = "/b"
    assert "an input has changed" in why(await jobs.run(one, inputs))


@pytest.mark.ci
@pytest.mark.parametrize(
    "headers",
    [{}, {"ETag": 'W/"1"'}, dict.fromkeys(("Date", "Last-Modified"), formatdate(1e9, usegmt=True))],
)
async def test_a_document_without_a_strong_validator_is_read_each_time(jobs, one, site, headers):
    site.headers, inputs = headers, [Input((f"{site.url}/a",))]
    first = await jobs.run(one, inputs)
    assert "no validator" in why(first, NOT_CACHED)
    assert "no validator" in why(await jobs.run(one, inputs, cached=False, stored=left_by(first)))
