"""A read-only token sees no text that a user's code has produced, on any route."""

import io
import itertools
import logging
import os
import re
import subprocess
import sys
import warnings
from compression import zstd
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import msgspec
import pytest

import peerdisco
from peerdisco import DDFS, Command, Job, PeerdiscoError, Refused, connect
from peerdisco.dataflow.errors import CorruptRecords
from peerdisco.dataflow.record_stream import read_frames
from peerdisco.functions.task import put
from peerdisco.node.api.redaction import redact
from peerdisco.spec.reports.safe_texts import HIDDEN
from peerdisco_common.rest.messages import View
from peerdisco_webui import Access
from peerdisco_webui.app import ROUTES
from tests.peerdisco.end_to_end.conftest import wait_until

pytestmark = [pytest.mark.ci, pytest.mark.slow, pytest.mark.timeout(300)]

MARKER = "Hunter2marker"
PROGRAM = f"""
import sys
print("{MARKER}")
if sys.argv[1:]:
    sys.exit("{MARKER}")
class Denied(Exception):
    pass
raise Denied("{MARKER}")
"""


def talk():
    print(MARKER)
    print(f"{MARKER}: on standard error", file=sys.stderr, flush=True)
    logging.getLogger("library").warning(MARKER)
    warnings.warn(MARKER, stacklevel=1)
    Path(MARKER).write_text(MARKER)


def fail(*_):
    talk()
    error = ValueError(f"cannot log in with {MARKER}")
    error.add_note(MARKER)
    raise error from KeyError(MARKER)


def crash(*_):
    talk()
    os._exit(3)


def skip_some(line, _):
    peerdisco.increment_counter(MARKER)
    put("kept", b"1")
    yield int(line.replace("b", MARKER)), 1


def fail_on_text(item):
    return fail() if item == MARKER else item


def exhaust(*_):
    raise MemoryError(MARKER)


@pytest.fixture(scope="module")
def cluster(whole_node):
    return connect(whole_node.address)


@pytest.fixture
async def web(whole_node):
    async with whole_node.client(
        whole_node.app(authorize=whole_node.node.access.policy())
    ) as client:
        yield client


@pytest.fixture(scope="module")
def viewer(cluster):
    return cluster.tokens.create(read_only=True).client


@pytest.fixture(scope="module")
def jobs(whole_node, cluster, tmp_path_factory):
    """The names of ended jobs of every kind, each of which has produced the marker."""
    folder = tmp_path_factory.mktemp("programs")
    (program := folder / "load.py").write_text(PROGRAM)
    (table := folder / "rows.csv").write_text(f"n,word\n1,{MARKER}\n")
    inputs = ["raw://1", "raw://b"]
    rows = peerdisco.read(table, peer=cluster)

    def run(name, **options):
        return Job(name, cluster).run(input=inputs, retries=0, **options).wait()

    def call(name, function):
        return list(
            peerdisco.map(function, [1, MARKER], name=name, return_exceptions=True, peer=cluster)
        )

    def command(*words):
        variables = os.environ | {"PEERDISCO": whole_node.address}
        subprocess.run(
            [sys.executable, "-m", "peerdisco", *words],
            env=variables,
            cwd=folder,
            capture_output=True,
            check=False,
        )

    cluster.schedules.add("load", program, cron="0 0 29 2 *")
    actions = (
        lambda: run("raises", map=fail),
        lambda: run("crashes", map=crash),
        lambda: run("exhausts", map=exhaust),
        lambda: run("lacks", map=skip_some, max_failed_inputs=0.5),
        lambda: run("skips", map=skip_some, max_bad_records=5),
        lambda: run("shell", map=Command(f"echo {MARKER} >&2; exit 4")),
        lambda: call("calls", fail_on_text),
        lambda: call("lost", lambda item: crash() if item == MARKER else item),
        lambda: list(peerdisco.map(abs, [-1], name="clean", peer=cluster)),
        lambda: rows.map(fail, schema={"n": int}).count(name="rows"),
        lambda: rows.select(n="cast(word as int)").collect(name="cast"),
        lambda: cluster.schedules.trigger("load", wait=True),
        lambda: command("run", "load.py", "--", "exit"),
        lambda: command("map", "--detach", "--scratch", "echo {} >&2", ":::", MARKER),
    )
    for action in actions:
        with suppress(PeerdiscoError, ValueError), warnings.catch_warnings(action="ignore"):
            action()
    names = [job.name for job in cluster.all_jobs()]
    assert len(names) == len(actions)
    wait_until(lambda: all(job.state.is_final for job in cluster.all_jobs()), "the jobs have ended")
    wait_until(lambda: cluster.schedules.list()[0].error, "the schedule's error")
    return {name.partition("@")[0] + str(number or ""): name for number, name in _number(names)}


def _number(names):
    prefixes = [name.partition("@")[0] for name in names]
    return [(prefixes[:index].count(prefixes[index]), name) for index, name in enumerate(names)]


def list_paths(routes, jobs, tags):
    values = {"name": [*jobs, "load", "node-a", *tags], "job": jobs, "attempt": ["result", "1"]}
    values |= {key: ["0", "1"] for key in ("stage", "task", "label", "first")}
    for route in routes:
        keys = re.findall(r"\{(\w+)\}", route.path)
        queries = [f"name={quote(job)}&num=999" for job in jobs] * ("/disco/ctrl/" in route.path)
        if route.path.endswith("results/download"):
            queries = ["", "format=jsonl"]
        if "/tags/" not in route.path and "/data/" not in route.path and "/ddfs/" not in route.path:
            choices = [[one for one in values.get(key, ["x"]) if one not in tags] for key in keys]
        else:
            choices = [tags if key == "name" else ["x"] for key in keys]
        for query, *chosen in itertools.product(queries or ["said_after=0&lines=1"], *choices):
            path = route.path.format_map(dict(zip(keys, map(quote, chosen), strict=True)))
            yield f"{path}?{query}"


def decompress_frames(body):
    """Return the contents of a stream of records, or nothing for any other response."""
    with suppress(CorruptRecords, zstd.ZstdError):
        return b"".join(zstd.decompress(one.stored) for one in read_frames(io.BytesIO(body)))
    return b""


async def find_marker(client, token, paths):
    """Return the paths that show the marker, including those of the blobs that responses name."""
    found, paths, sources = [], list(paths), {}
    for path in paths:  # The list grows during the loop.
        async with client.get(path, headers={"Authorization": f"Bearer {token}"}) as response:
            body = await response.read()
        assert response.status != 500, path
        if MARKER.encode() in body + decompress_frames(body):
            found.append(sources.get(path, path))
        blobs = (f"/api/v1/blobs/{blob.decode()}" for blob in re.findall(rb"b3-\w{64}", body))
        new = {blob: f"a blob in {path}" for blob in blobs if blob not in sources}
        paths += new
        sources |= new
    return found


async def test_no_route_shows_a_read_only_token_what_the_code_has_produced(
    whole_node, cluster, web, viewer, jobs
):
    routes = [route for route in whole_node.app()[ROUTES] if route.access <= Access.READ]
    routes = [route for route in routes if route.method == "GET" and "/proxy/" not in route.path]
    paths = list(list_paths(routes, list(jobs.values()), DDFS(cluster).list()))
    # A full token goes first, so that any cache which the two share would reveal the marker.
    full = cluster.tokens.create(ttl_s=600).client
    shown = "\n".join(await find_marker(web, full, [path for path in paths if "/jobs/" in path]))
    unmarked = [key for key, name in jobs.items() if quote(name) not in shown]
    assert unmarked == ["clean"]
    assert await find_marker(web, viewer, paths) == []


async def test_a_search_finds_only_what_its_token_may_see(cluster, web, viewer, jobs):
    async def find(token, path):
        async with web.get(path, headers={"Authorization": f"Bearer {token}"}) as response:
            return await response.text()

    name, full = jobs["raises"], cluster.tokens.create(ttl_s=600).client
    searches = {
        f"/api/v1/jobs?text={MARKER}&wait_s=9&periodic=1": name,
        f"/jobs?text={MARKER}": "ValueError",
        f"/api/v1/jobs/{name}/events?text={MARKER}": "ValueError",
        f"/jobs/{name}/events?text={MARKER}": "WARNING: [map:",
        f"/disco/ctrl/jobevents?name={name}&filter={MARKER}": "ValueError",
    }
    for path, sign in searches.items():
        assert sign in await find(full, path), path
        assert sign not in await find(viewer, path), path
    assert name in await find(viewer, "/api/v1/jobs?text=ValueError&wait_s=9")


def test_a_read_only_token_sees_classes_lines_and_our_own_messages(viewer, jobs):
    reader = connect(viewer)
    error = reader.job(jobs["raises"]).error
    assert error.message == f"ValueError: {HIDDEN}"
    assert (
        error.traceback == f'  File "test_redaction.py", line {fail.__code__.co_firstlineno + 4}\n'
    )
    assert reader.job(jobs["crashes"]).error.message == "the worker process exited with status 3"
    (record,) = Job(jobs["skips"], reader).bad_records()
    assert (record.error, record.text) == (f"ValueError: {HIDDEN}", HIDDEN)
    assert record.code == f"test_redaction.py:{skip_some.__code__.co_firstlineno + 3}"
    (schedule,) = reader.schedules.list()
    assert schedule.error == f"load.py exited with status 1: Denied: {HIDDEN} (at load.py, line 8)"


def test_a_read_only_program_reads_values_and_the_classes_of_exceptions(viewer, jobs):
    assert list(peerdisco.Map(jobs["clean"], peer=viewer)) == [1]
    assert list(Job(jobs["skips"], viewer).result()) == [(1, 1)]
    calls = peerdisco.Map(jobs["calls"], peer=viewer, trusted=True)
    calls.return_exceptions = True
    value, error = calls
    assert (value, type(error), error.args, vars(error)) == (1, ValueError, (HIDDEN,), {})
    assert MARKER not in str(error.__cause__)
    assert "test_redaction.py" in str(error.__cause__)
    with pytest.raises(Refused, match="may contain exceptions"):
        list(Job(jobs["calls"], viewer).result())


def test_a_field_is_hidden_until_it_is_listed():
    class Later(View, frozen=True):
        count: int
        text: str
        texts: tuple[str, ...]
        data: bytes
        names: dict[str, int]

    view = Later(count=3, text="a", texts=("a",), data=b"a", names={"a": 1})
    assert msgspec.structs.astuple(redact(view)) == (3, HIDDEN, (), b"", {})
