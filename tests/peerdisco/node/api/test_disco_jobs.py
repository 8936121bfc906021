"""Disco's REST of jobs and nodes, as its clients use it."""

import asyncio
import json
import re
import sys

import aiohttp
import pytest
from yarl import URL

from peerdisco.node.coordination import JobUnreachable
from peerdisco_common.rest.jobs import JobPage, JobState, JobSummary
from tests.peerdisco.foreign.packs import MAPREDUCE, PIPELINE, disco_pack
from tests.whole_node import two_nodes

WORKER = f"""#!{sys.executable} -I
import json, os, sys, urllib.request

def say(name, payload=""):
    data = json.dumps(payload)
    sys.stderr.write("%s %d %s\\n" % (name, len(data), data))
    sys.stderr.flush()
    if name != "DONE":
        return json.loads(sys.stdin.readline().split(" ", 2)[2])

say("WORKER", {{"version": "1.1", "pid": os.getpid()}})
stage = say("TASK")["stage"]
say("MSG", "this is " + stage)
for id_, status, label, replicas in say("INPUT")[1]:
    text = urllib.request.urlopen(replicas[-2][1]).read().decode()
    for word in text.split():
        with open(str(len(word) % 2), "a") as file:
            file.write(word + "+" + stage + "\\n")
for name in ("0", "1"):
    if os.path.exists(name):
        say("OUTPUT", [int(name), name, os.path.getsize(name)])
say("DONE")
"""


SAY_PATH = 'say("OUTPUT", [int(name), name, os.path.getsize(name)])'
SAY_URL = """path = os.path.relpath(name, task["disco_data"])
        say("OUTPUT", [0, "disco://%s/disco/%s" % (task["host"], path), 1])"""
BY_URL = (
    WORKER.replace("stderr", "stdout")
    .replace('stage = say("TASK")', 'task = say("TASK")\nstage = task')
    .replace(SAY_PATH, SAY_URL)
)
"""As a worker in Go does."""


@pytest.fixture
async def disco(whole_node):
    """A client that sends what Disco's Python client sends, without headers of peerdisco."""
    async with aiohttp.ClientSession(
        f"http://{whole_node.address}",
        skip_auto_headers=["Content-Type"],
        headers={"User-Agent": "PycURL/7.43"},
    ) as client:
        yield client


async def get(disco, path, expected=200, **query):
    async with disco.get(path, params={key: str(value) for key, value in query.items()}) as answer:
        text = await answer.text()
        assert answer.status == expected, text
        return text if answer.content_type == "text/plain" else json.loads(text)


async def post(disco, path, value, expected=200):
    data = value if isinstance(value, bytes) else json.dumps(value)
    async with disco.post(path, data=data) as answer:
        text = await answer.text()
        assert answer.status == expected, text
        return json.loads(text) if expected == 200 else text


async def finished(disco, pack):
    """The name and the results of a job that is run."""
    word, name = await post(disco, "/disco/job/new", pack)
    assert word == "ok", name
    status = "active"
    while status == "active":
        [[told, [status, results]]] = await post(disco, "/disco/ctrl/get_results", [20_000, [name]])
    assert (told, status) == (name, "ready")
    return name, results


async def read(disco, url):
    """The lines behind the URL of a directory, with their labels."""
    lines = []
    for line in (await get(disco, re.sub("^dir://[^/]+", "", url))).splitlines():
        label, place, size = line.split(" ")
        async with disco.get(re.sub("^(disco|http)://[^/]+", "", place)) as answer:
            data = await answer.read()
            assert (answer.status, len(data)) == (200, int(size))
            lines += [(int(label), word) for word in data.decode().split()]
    return sorted(lines)


@pytest.mark.ci
async def test_a_job_pack_runs_and_its_results_are_directories(disco):
    pack = disco_pack({**MAPREDUCE, "input": ["raw://a bb ccc"]}, WORKER)
    name, results = await finished(disco, pack)
    assert re.fullmatch(r"wc@[0-9a-f]+:[0-9a-f]+:[0-9a-f]+", name)
    pattern = (
        rf"dir://127\.0\.0\.1/disco/127\.0\.0\.1/[0-9a-f]{{2}}/{name}/\.disco/reduce-\d-0\.results"
    )
    assert all(re.fullmatch(pattern, url) for [url] in results)
    words = [word for [url] in results for _, word in await read(disco, url)]
    assert sorted(words) == [f"{word}+map+map_shuffle+reduce" for word in ("a", "bb", "ccc")]

    info = await get(disco, "/disco/ctrl/jobinfo", name=name)
    assert [stage[0] for stage in info["pipeline"]] == ["map", "map_shuffle", "reduce"]
    assert info["results"] == [url for [url] in results]
    assert (info["active"], info["owner"], info["worker"]) == ("ready", "ada@home", "./job")
    assert info["inputs"] == ["raw://a bb ccc"]
    async with disco.get("/disco/ctrl/parameters", params={"name": name}) as answer:
        assert await answer.read() == pack
    assert name in [line[2] for line in await get(disco, "/disco/ctrl/joblist")]
    assert await get(disco, "/disco/ctrl/get_stageresults", name=name, stage="reduce") == results
    await get(disco, "/disco/ctrl/get_stageresults", 404, name=name, stage="other")

    raw = await get(disco, "/disco/ctrl/rawevents", name=name)
    events = [json.loads(line) for line in raw.splitlines()]
    assert any("this is map" in text for _, _, text in events)
    assert re.fullmatch(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d", events[0][0])
    async with disco.get(
        "/disco/ctrl/rawevents", params={"name": name}, headers={"Range": "bytes=9-"}
    ) as answer:
        assert (answer.status, await answer.text()) == (206, raw[9:])
    latest = await get(disco, "/disco/ctrl/jobevents", name=name, num=1, filter="THIS IS")
    assert len(json.loads(latest)) == 1

    again = {**PIPELINE, "pipeline": [["next", "group_all"]], "inputs": [[0, 0, results[0]]]}
    _, chained = await finished(disco, disco_pack(again, WORKER, version=2))
    assert all(word.endswith("+reduce+next") for _, word in await read(disco, chained[0][0]))


@pytest.mark.quick
async def test_a_cleaned_job_is_unknown_and_its_results_stay_until_it_is_purged(disco):
    name, [[url]] = await finished(disco, disco_pack({**MAPREDUCE, "input": ["raw://a"]}, WORKER))
    assert await post(disco, "/disco/ctrl/clean_job", name) == ""
    assert await post(disco, "/disco/ctrl/get_results", [0, [name]]) == [
        [name, ["unknown job", []]]
    ]
    assert name not in [line[2] for line in await get(disco, "/disco/ctrl/joblist")]
    await get(disco, "/disco/ctrl/jobinfo", 404, name=name)
    assert len(await read(disco, url)) == 1
    await post(disco, "/disco/ctrl/purge_job", name)
    await get(disco, re.sub("^dir://[^/]+", "", url), 404)
    assert await get(disco, "/ddfs/tags/disco/cleaned") == []


async def test_outputs_named_by_urls_are_results_with_urls(disco):
    pack = disco_pack({**MAPREDUCE, "input": ["raw://a bb"]}, BY_URL)
    name, results = await finished(disco, pack)
    home = rf"disco://127\.0\.0\.1/disco/127\.0\.0\.1/[0-9a-f]{{2}}/{name}/result"
    assert [re.sub("[0-9]+$", "", url) for [url] in results] == 2 * [results[0][0][:-1]]
    assert re.fullmatch(f"{home}/0", results[0][0])
    found = []
    for [url] in results:
        async with disco.get(re.sub("^disco://[^/]+", "", url), allow_redirects=False) as answer:
            found += (await answer.text()).split()
    assert sorted(found) == ["a+map+map_shuffle+reduce", "bb+map+map_shuffle+reduce"]
    await get(disco, re.sub("^disco://[^/]+", "", results[0][0]) + "9", 404)

    again = {**PIPELINE, "pipeline": [["next", "group_all"]], "inputs": [[4, 0, results[0]]]}
    _, [[directory]] = await finished(disco, disco_pack(again, WORKER, version=2))
    assert [word for _, word in await read(disco, directory)] == [f"{found[0]}+next"]


async def test_a_worker_finds_ddfs_at_its_master(disco):
    await post(disco, "/ddfs/tag/known:one", [["raw://x"]])
    look = 'urllib.request.urlopen(task["master"] + "/ddfs/tags/known").read().decode()'
    worker = BY_URL.replace('say("MSG", "this is " + stage)', f'say("MSG", {look})')
    name, _ = await finished(disco, disco_pack({**MAPREDUCE, "input": ["raw://a"]}, worker))
    assert 'MSG: [map:0] [\\"known:one\\"]' in await get(disco, "/disco/ctrl/rawevents", name=name)


async def test_a_long_message_continues_in_further_events(disco):
    worker = WORKER.replace('"this is " + stage', '"0123456789" * 45')
    jobdict = {**PIPELINE, "pipeline": [["only", "group_all"]]}
    name, _ = await finished(disco, disco_pack(jobdict, worker, version=2))
    events = await get(disco, "/disco/ctrl/rawevents", name=name)
    assert "".join(re.findall(r'MSG: \[only:0\] ([^"]*)', events)) == "0123456789" * 45


@pytest.mark.quick
async def test_a_blob_that_a_worker_has_stored_may_be_its_output(disco):
    store = """[place] = json.load(urllib.request.urlopen(task["master"] + "/ddfs/new_blob/mine"))
put = urllib.request.Request(place, b"stored", method="PUT")
say("OUTPUT", [0, json.load(urllib.request.urlopen(put)), 6])
say("DONE")"""
    jobdict = {**PIPELINE, "pipeline": [["only", "group_all"]]}
    pack = disco_pack(jobdict, BY_URL.replace('say("DONE")', store), version=2)
    _, [[url]] = await finished(disco, pack)
    async with disco.get(re.sub("^disco://[^/]+", "", url)) as answer:
        assert await answer.text() == "stored"


async def test_saved_results_are_a_tag(disco):
    pack = disco_pack({**MAPREDUCE, "input": ["raw://a"], "save_results": True}, WORKER)
    name, results = await finished(disco, pack)
    assert results == [f"tag://disco:results:{name}"]
    assert len((await get(disco, f"/ddfs/tag/disco:results:{name}"))["urls"]) == 1


@pytest.mark.quick
async def test_a_job_without_stages_has_its_inputs_as_results(disco):
    inputs = ["raw://a", ["http://localhost:1/b", "http://localhost:2/b"]]
    pack = disco_pack({**MAPREDUCE, "input": inputs, "map?": False, "reduce?": False})
    _, results = await finished(disco, pack)
    assert [inputs[:1], inputs[1]] == results


@pytest.mark.ci
async def test_a_prefix_may_have_characters_that_names_cannot(disco):
    name, _ = await finished(disco, disco_pack({**MAPREDUCE, "prefix": "my job+" + "x" * 200}))
    assert name.startswith("my_job_xxx")


@pytest.mark.ci
async def test_the_scheduler_of_a_pack_limits_its_tasks(disco):
    jobdict = {**PIPELINE, "pipeline": [["one", "split"]], "inputs": ["raw://a", "raw://b"]}
    pack = disco_pack({**jobdict, "scheduler": {"max_cores": 1}}, WORKER, version=2)
    name, _ = await finished(disco, pack)
    events = await get(disco, "/disco/ctrl/rawevents", name=name)
    assert re.findall("assigned|DONE", events) == 2 * ["assigned", "DONE"]


@pytest.mark.quick
async def test_bad_packs_and_unknown_jobs_get_discos_answers(disco):
    for pack, reason in (
        (b"nonsense", "invalid header"),
        (disco_pack({"prefix": "a.b"}), "invalid prefix"),
        (disco_pack({**MAPREDUCE, "input": ["dir://x/y"]}), "invalid_job_inputs"),
    ):
        word, message = await post(disco, "/disco/job/new", pack)
        assert (word, message.startswith(f"Job failed to start: {reason}")) == ("error", True)
    assert await post(disco, "/disco/ctrl/get_results", [0, ["no"]]) == [
        ["no", ["unknown job", []]]
    ]
    for command in ("kill_job", "clean_job", "purge_job"):
        assert await post(disco, f"/disco/ctrl/{command}", "no@1:2:3") == ""
    await get(disco, "/disco/ctrl/jobinfo", 404, name="no")


@pytest.mark.ci
async def test_a_pack_that_comes_again_after_an_unknown_outcome_is_the_same_job(
    disco, whole_node, monkeypatch
):
    jobs, outcomes = whole_node.node.coordination.jobs, [JobUnreachable("no majority"), None, None]
    submit = jobs.submit

    async def accept(pack):
        handle = await submit(pack)
        if (failure := outcomes.pop(0)) is not None:
            raise failure
        return handle

    monkeypatch.setattr(jobs, "submit", accept)
    pack = disco_pack({**MAPREDUCE, "input": ["raw://twice"], "prefix": "twice"}, WORKER)
    assert await post(disco, "/disco/job/new", pack, 503) == "no majority"
    names = []
    for number in (1, 2):
        word, name = await post(disco, "/disco/job/new", pack)
        names += [line[2] for line in await get(disco, "/disco/ctrl/joblist")]
        assert (word, names[0]) == ("ok", name)
        assert sum(each.startswith("twice@") for each in names) == number
        names = []


@pytest.mark.ci
async def test_slashes_in_a_prefix_of_tags_are_colons(disco):
    for name in ("a:b:c:d:e", "a:b:c:x"):
        await post(disco, f"/ddfs/tag/{name}", [["raw://x"]])
    assert await get(disco, "/ddfs/tags/a/b/c/d") == ["a:b:c:d:e"]


async def test_the_connection_is_closed_after_each_response(disco):
    """Some programs read until the connection closes."""
    for path, status in (("/disco/version", 200), ("/ddfs/tags/logs/", 200), ("/ddfs/none", 404)):
        async with disco.get(path) as answer:
            assert (answer.status, answer.headers["Connection"]) == (status, "close")


@pytest.mark.quick
async def test_saved_settings_apply_to_new_jobs(disco):
    assert await get(disco, "/disco/ctrl/get_settings") == {}
    for wrong in ("many", "-1", "9" * 30, "9" * 5000):
        await post(disco, "/disco/ctrl/save_settings", {"max_failure_rate": wrong}, 400)
    try:
        assert await post(disco, "/disco/ctrl/save_settings", {"accept_new_jobs": "0"}) == (
            "Settings saved"
        )
        assert await get(disco, "/disco/ctrl/get_settings") == {"accept_new_jobs": 0}
        await post(disco, "/disco/job/new", b"", 403)
    finally:
        await post(disco, "/disco/ctrl/save_settings", {"accept_new_jobs": "1"})


@pytest.mark.quick
async def test_the_config_table_and_nodeinfo_describe_the_nodes(disco):
    table = await get(disco, "/disco/ctrl/load_config_table")
    [[name, slots]] = table
    info = (await get(disco, "/disco/ctrl/nodeinfo"))[name]
    assert (info["connected"], info["max_workers"], info["diskfree"] > 0) == (
        True,
        int(slots),
        True,
    )
    assert await post(disco, "/disco/ctrl/save_config_table", table) == "table saved!"
    assert "duplicate" in await post(disco, "/disco/ctrl/save_config_table", table * 2, 400)
    assert "must remain" in await post(disco, "/disco/ctrl/save_config_table", [], 400)
    assert "token join" in await post(
        disco, "/disco/ctrl/save_config_table", [["n01:30", "4"]], 400
    )
    long = [["n" * 500 + "1:9999", "1"]]
    assert "too long" in await post(disco, "/disco/ctrl/save_config_table", long, 400)
    for huge in ([["n1:" + "9" * 5000, "1"]], [[f"{n}n0001:1000", "1"] for n in range(11)]):
        text = await post(disco, "/disco/ctrl/save_config_table", huge, 400)
        assert text.startswith("invalid config: ")
    assert text == "invalid config: too many nodes"
    for command, paused in (("blacklist", [name]), ("whitelist", [])):
        assert await post(disco, f"/disco/ctrl/{command}", name) == ""
        assert await get(disco, "/disco/ctrl/get_blacklist") == paused
        info = (await get(disco, "/disco/ctrl/nodeinfo"))[name]
        assert info["blacklisted"] == bool(paused)
    assert await post(disco, "/disco/ctrl/blacklist", "unknown") == ""
    assert await get(disco, "/disco/ctrl/get_gc_blacklist") == []
    assert await post(disco, "/disco/ctrl/gc_blacklist", "unknown") == ""
    assert isinstance(await get(disco, "/disco/version"), str)


async def test_nodeinfo_works_while_a_job_is_being_purged(disco, whole_node, monkeypatch):
    """The job is listed as active, but is gone when its tasks are requested."""

    async def listed(**_):
        gone = JobSummary(name="gone@1", owner="", state=JobState.ACTIVE, submitted_at=1.0)
        return JobPage(jobs=(gone,))

    monkeypatch.setattr(whole_node.node.api.jobs, "list", listed)
    info = await get(disco, "/disco/ctrl/nodeinfo")
    assert [whole_node.node.config.name] == list(info)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("path", "value", "status"),
    [
        ("ctrl/get_results", [5, "name"], 400),
        ("ctrl/get_results", [0, ["..", "%00", "x" * 9999]], 200),
        ("ctrl/kill_job", 5, 400),
        ("ctrl/purge_job", "../../etc", 200),
        ("ctrl/blacklist", ["a"], 400),
        ("ctrl/save_settings", {"max_failure_rate": 3}, 400),
        ("ctrl/jobinfo?name=%00", None, 404),
        ("ctrl/joblist?x=%ff", None, 200),
        ("ctrl/jobevents?name=no&num=-1", None, 400),
        ("a/00/no/.disco/map-0-0.results", None, 404),
        ("a/00/..%2f..%2fidentity/0.0/0", None, 503),
        ("a/00/no/..%2f..%2fidentity/0", None, 400),
        ("a%2fb/00/no/1.0/0", None, 400),
    ],
)
async def test_malformed_requests_cause_no_internal_errors(disco, path, value, status):
    method = "GET" if value is None else "POST"
    url = URL(f"/disco/{path}", encoded=True)
    async with disco.request(method, url, data=json.dumps(value)) as answer:
        assert answer.status in (status, 403 if status == 400 else status), await answer.text()


@pytest.mark.ci
async def test_a_web_page_cannot_submit_a_job(disco):
    for headers in (
        {"Origin": "http://evil.example"},
        {"Sec-Fetch-Site": "cross-site"},
        {"User-Agent": "Mozilla/5.0", "Content-Type": "text/plain"},
        {"Host": "evil.example"},
    ):
        async with disco.post("/disco/job/new", data=b"", headers=headers) as answer:
            assert answer.status in (403, 415), headers


@pytest.mark.quick
async def test_outputs_of_a_finished_stage_can_be_read_while_the_next_one_runs(disco):
    jobdict = {
        **PIPELINE,
        "pipeline": [["first", "split"], ["wait", "group_all"]],
        "inputs": ["raw://a bb"],
    }
    pause = 'import time\nif stage == "wait": time.sleep(60)\nsay("MSG"'
    worker = WORKER.replace('say("MSG"', pause)
    _, name = await post(disco, "/disco/job/new", disco_pack(jobdict, worker, version=2))
    found = 404
    while found != 200:
        async with disco.get(
            "/disco/ctrl/get_stageresults", params={"name": name, "stage": "first"}
        ) as answer:
            found, results = answer.status, await answer.text()
    [[url]] = json.loads(results)
    assert await read(disco, url) == [(0, "bb+first"), (1, "a+first")]
    place = (await get(disco, re.sub("^dir://[^/]+", "", url))).split(" ")[1]
    for wanted, expected in (
        ("0-10485759", (206, "bytes 0-8/9", "bb+first\n")),
        ("1-3", (206, "bytes 1-3/9", "b+f")),
        ("-3", (206, "bytes 6-8/9", "st\n")),
    ):
        path, headers = re.sub("^disco://[^/]+", "", place), {"Range": f"bytes={wanted}"}
        async with disco.get(path, headers=headers) as answer:
            assert expected == (answer.status, answer.headers["Content-Range"], await answer.text())
    await post(disco, "/disco/ctrl/kill_job", name)
    assert await post(disco, "/disco/ctrl/get_results", [0, [name]]) == [[name, ["dead", []]]]


@pytest.mark.ci
async def test_results_wait_for_the_active_one_among_many_jobs(disco):
    """A client that polls the same jobs in a loop relies on this wait to pace itself."""
    pack = disco_pack({**MAPREDUCE, "input": ["raw://a"]}, "#!/bin/sh\nexec sleep 20\n")
    _, name = await post(disco, "/disco/job/new", pack)
    names = [*(f"no{number}" for number in range(150)), name]
    waiting = asyncio.create_task(post(disco, "/disco/ctrl/get_results", [60_000, names]))
    told = await post(disco, "/disco/ctrl/get_results", [1000, names])
    assert (names, ["active", []]) == ([each for each, _ in told], told[-1][1])
    await post(disco, "/disco/ctrl/kill_job", name)
    assert (await waiting)[-1] == [name, ["dead", []]]


async def test_tags_are_found_by_the_nodes_that_store_them():
    with two_nodes() as nodes:
        node = nodes[0]
        node.do(node.node.storage.tags.append, "logs", [["raw://x"]])
        async with aiohttp.ClientSession(
            f"http://{node.address}", headers={"X-Peerdisco": "1"}
        ) as disco:
            for name in ("node-a", "node-b"):  # with two nodes both store everything
                assert await post(disco, "/ddfs/ctrl/hosted_tags", name) == ["logs"]
            assert await post(disco, "/ddfs/ctrl/hosted_tags", "no", 404) == "Unknown host."


async def test_reading_past_the_last_event_returns_an_empty_response(disco):
    name, _ = await finished(disco, disco_pack({**MAPREDUCE, "input": ["raw://a"]}, WORKER))
    path = f"/disco/ctrl/rawevents?name={name}"
    async with disco.get(path, headers={"Range": "bytes=1000000-"}) as response:
        assert (200, "") == (response.status, await response.text())


@pytest.mark.ci
async def test_an_input_that_is_a_path_is_a_file_on_the_nodes(disco, tmp_path):
    (tmp_path / "100%25").write_text("word")
    jobdict = {**PIPELINE, "pipeline": [["only", "split"]], "inputs": [f"{tmp_path}/100%25"]}
    _, [[url]] = await finished(disco, disco_pack(jobdict, WORKER, version=2))
    assert "word+only" in str(await read(disco, url))
