"""A job that has skipped records never looks like a plain success, on a page or in a terminal."""

import asyncio
import json

import pytest

from peerdisco import Job
from tests.peerdisco.cli.conftest import command
from tests.webui.job_pages import get
from tests.webui.parsed_pages import HOSTILE

pytestmark = pytest.mark.ci


async def test_pages_and_commands_show_bad_records(web, whole_node, tmp_path):
    (path := tmp_path / "dirty").write_text(f"1\n{HOSTILE}\nhttp://ada:sesame@host/\t\n")

    def run():
        job = Job("dirty", whole_node.address)
        job.run(input=[path], map=lambda line, params: [(int(line), 1)], max_bad_records=2).wait()
        return job.name

    def printed(*words):
        done = command("job", *words, env={"PEERDISCO": whole_node.address})
        assert 0 == done.exit_code, done.output
        return done.stdout

    name = await asyncio.to_thread(run)
    assert "done, 2 bad records" in await get(web, "/jobs")
    for tab in ("", "/results"):
        assert "the job skipped 2 bad records" in await get(web, f"/jobs/{name}{tab}")
    page = await get(web, f"/jobs/{name}/errors")
    assert f"line 3 of {path}" in page
    assert HOSTILE not in page
    assert "sesame" not in page
    assert "2 bad records skipped" in printed("show", name)
    assert "2 bad records" in printed("list", name)
    rows = [line.split("\t") for line in (printed("bad-records", name)).splitlines()]
    assert [("2", 5), ("3", 5)] == [(row[1], len(row)) for row in rows]
    found = json.loads(printed("bad-records", name, "--json"))
    assert (2, HOSTILE) == (found["total"], found["records"][0]["text"])
