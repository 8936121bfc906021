"""A job's page says what was decided while it ran."""

import asyncio

from peerdisco import Job, Stage
from peerdisco.functions.contributions import contribute
from peerdisco.spec.messages.stage_messages import Decision
from tests.webui.job_pages import get


async def test_the_pages_of_a_job_and_its_stage_show_decisions(web, whole_node):
    def process(interface, state, label, records):
        contribute("rows", 11, b"")

    def run():
        decisions = (Decision("rows", 10, "small", "<b>large</b>: {size}"),)
        stage = Stage("build", process=process, _spec={"decisions": decisions})
        job = Job("deciding", whole_node.address).run(input=["raw://"], pipeline=[("split", stage)])
        job.wait()
        return job.name

    name = await asyncio.to_thread(run)
    for path in (f"/jobs/{name}", f"/jobs/{name}/stages/0"):
        assert "&lt;b&gt;large&lt;/b&gt;: 11" in await get(web, path)
