"""Jobs of shell commands as JSON, as `curl` posts them."""

import base64
import json
from io import BytesIO

import pytest

from peerdisco.dataflow import read_records
from peerdisco.foreign.packs import DiscoPack, PackInput
from peerdisco.messages import INPUTS_MAX, RunOptions
from peerdisco.node.api.jobs.submissions import FILES_MAX, URLS_MAX, Submissions
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_common.rest.errors import BadRequest, TooLarge
from peerdisco_webui.http.wire import ITEMS_MAX, JSON_BYTES_MAX, Caller

pytestmark = pytest.mark.ci

ADA = Caller(None, "ada", None)


async def submit(web, **job):
    async with web.post("/api/v1/jobs", json=job) as response:
        return response.status, await response.json()


async def test_a_job_of_commands_is_plain_json(web):
    status, answer = await submit(
        web,
        name="words",
        map="grep -o -f letters",
        reduce="uniq -c",
        input=["raw://the%20cat", "raw://the%20dog"],
        ok_exit=[0, 1],
        files={"letters": base64.b64encode(b"[a-z]*\n").decode()},
    )
    assert (status, answer["name"].startswith("words@")) == (201, True)
    path = f"/api/v1/jobs/{answer['name']}"
    async with web.get(path, params={"since": str(1 << 53), "wait_s": "30"}) as response:
        job = await response.json()
    assert (job["state"], job["error"]) == ("ready", None)
    async with web.get(f"/api/v1/blobs/{job['results'][0][0].removeprefix('blob:')}") as response:
        lines = [line.split() for line in read_records(BytesIO(await response.read()))]
    assert [["1", "cat"], ["1", "dog"], ["2", "the"]] == lines


@pytest.mark.parametrize("body", [b"{" + b" " * JSON_BYTES_MAX, b'{"input":[' + b"[]," * ITEMS_MAX])
async def test_json_has_the_limits_of_all_json(body):
    """Reading more would stop the node's heartbeats, or take its memory."""
    with pytest.raises(TooLarge):
        await Submissions(float, bytes, None).pack(body, ADA)


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        ({"input": []}, "it needs a `map` or a `reduce` command"),
        ({"map": "cat"}, "missing required field `input`"),
        ({"map": "cat", "input": [], "mapp": ""}, "unknown field `mapp`"),
        ({"map": "cat", "input": [], "name": "a b"}, "invalid job name 'a b'"),
        ({"map": "cat", "input": [], "owner": "a\nb"}, "invalid job owner"),
        ({"map": "cat", "input": [], "files": {"../a": ""}}, "'../a' in `files` must be"),
        ({"map": "cat", "input": [], "files": {"/a": ""}}, "'/a' in `files` must be"),
        ({"map": "cat", "input": [], "partitions": -1}, ">= 0 - at `$.partitions`"),
        ({"map": "cat", "input": [], "ok_exit": []}, ">= 1 - at `$.ok_exit`"),
    ],
)
async def test_an_invalid_job_is_refused_with_an_explanation(web, job, reason):
    status, answer = await submit(web, **job)
    assert status == 400
    assert reason in answer["detail"]


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        ({"input": ["a"] * (INPUTS_MAX + 1)}, "too many inputs"),
        ({"input": [["a"] * (URLS_MAX + 1)]}, "too many inputs"),
        ({"input": [], "files": dict.fromkeys(range(FILES_MAX + 1), "")}, "too many files"),
    ],
)
async def test_too_many_items_are_refused_before_a_pack_is_made(job, reason):
    with pytest.raises(BadRequest, match=reason):
        await Submissions(float, bytes, None).pack(json.dumps({"map": "cat", **job}).encode(), ADA)


def test_too_many_inputs_in_a_disco_pack_are_refused():
    inputs = (PackInput(0, ("raw://a",)),) * (INPUTS_MAX + 1)
    pack = DiscoPack(
        "a", "ada", "worker", (StageSpec("map", Grouping.SPLIT),), inputs, False, {}, b""
    )
    with pytest.raises(BadRequest, match="too many inputs"):
        Submissions(float, bytes, None).disco_job(pack, inputs, RunOptions())
