"""`Coordination`: assembles the components of this package for one node."""

import asyncio
from functools import partial

from peerdisco.node.coordination.agent.agent import Agent
from peerdisco.node.coordination.cleanup.runs import end_run
from peerdisco.node.coordination.details.reader import DetailReader
from peerdisco.node.coordination.item_jobs import ItemJobs
from peerdisco.node.coordination.job_groups import JobGroups
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.outputs import OutputReader
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig


class Coordination:
    """The components with which a node accepts, coordinates and runs jobs.

    Attributes:
        jobs: Submits, finds and stops jobs by name.
        agent: Runs attempts on this node.
        groups: Hosts the jobs' Raft groups on this node.
        outputs: Locates the outputs that jobs keep on the nodes that produced them.
        details: Reads the tasks and attempts of jobs.
        items: Adds items (arguments of calls) to map jobs, and reports which items are finished.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig | None = None) -> None:
        config = config or CoordinationConfig()
        self.outputs = OutputReader(ports, config, lambda job: self.agent.route_of(job))
        self.agent: Agent = Agent(ports, config, self.outputs)
        self.groups = JobGroups(
            ports, config, self.agent.over, lambda *ended: self.jobs.folders.ended(*ended)
        )
        self.jobs = Jobs(ports, self.groups, config)
        self.end_run = partial(end_run, ports, self.jobs)
        self.details = DetailReader(ports, config, self.jobs)
        self.items = ItemJobs(ports, config, self.jobs)

    async def run(self) -> None:
        """Run all components until cancelled. RPC, Raft and storage must already be running."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.groups.run())
            group.create_task(self.agent.run())
            group.create_task(self.jobs.run())
