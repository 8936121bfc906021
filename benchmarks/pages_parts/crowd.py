"""Runs all nodes of the `pages` benchmark, except the measured one, in a single process.

    python -m pages_parts.crowd FOLDER SEED_PORT TASKS RESULT_URL

They are real `Node` objects, each with its own ports, TLS and stores. However, they start no
workers, and do not check each other's replicas, which would connect every node to every other. They
do not watch their disks or memory either. Each counts its own blobs only once, at startup, since on
separate machines they would count in parallel.

Once the nodes are ready, the process prints the paths of all pages. A line on standard input ends
the waiting tasks, and the end of the input ends the process.
"""

import asyncio
import gc
import json
import logging
import os
import random
import resource
import sys
import time
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

from pages_parts.data import MEASURED

from peerdisco.config import NodeConfig
from peerdisco.demo.nodes import HOST
from peerdisco.host.free_ports import free_ports
from peerdisco.host.machine import host_machine
from peerdisco.machine import NoMeter, SameInstallation
from peerdisco.node.assembly import Node
from peerdisco.node.node import run_node
from peerdisco.node.startup.settings import setting_lookup
from peerdisco.spec.messages.task_messages import Finished, Output
from peerdisco_dht.capacity.inventory import NodeInventory
from peerdisco_gossip.broadcast import RumourQueue
from peerdisco_webui.pages import Pages

SETTINGS = {
    "gossip.probe_interval_s": 30.0,
    "gossip.probe_timeout_s": 25.0,
    "gossip.stall_tolerance_s": 25.0,
    "gossip.gossip_interval_s": 1.0,
    "gossip.push_pull_interval_s": 3600.0,
    "gossip.exchange_timeout_s": 60.0,
    "raft.election_timeout": 10.0,
    "storage.call_timeout_s": 10.0,
    "coordination.call_timeout_s": 10.0,
    "coordination.commit_timeout_s": 60.0,
    "coordination.ask_timeout_s": 90.0,
    "coordination.silence_s": 30.0,
}
"""Long timeouts for all nodes, so that nodes that wait for the shared core are not suspected."""
SLOTS = 8
QUICK_SHARE = 0.85
QUICK_S = 0.3
"""The fraction QUICK_SHARE of the tasks take this long.

If they were shorter, each slot would take dozens of them at a time.
"""
SLOW_S = 100.0
"""The mean duration of the other tasks. It is exponential, so that they end at a steady rate."""


class Tasks:
    """Replaces the workers of all nodes, and pretends to run their tasks."""

    def __init__(self, count: int, result: str) -> None:
        self._count = count
        self._result = result
        self.may_end = asyncio.Event()

    async def attempt(self, running: Any, *_: object) -> Finished:
        """Pretend to run a task: sleep for a while, and report a made-up result."""
        await asyncio.sleep(QUICK_S)
        if running.assignment.task == self._count - 1:  # the job lasts as long as it is measured
            await self.may_end.wait()
        elif running.assignment.task >= QUICK_SHARE * self._count:
            with suppress(TimeoutError):
                async with asyncio.timeout(random.expovariate(1 / SLOW_S)):
                    await self.may_end.wait()
        records = random.randrange(1000, 2000)
        output = Output(0, self._result, 100 * records, records)
        return Finished((output,), records, records, cpu_s=1.0, bytes_in=100 * records)


async def _do_nothing(*_: object, **__: object) -> None:
    pass


def _override(owner: object, **attributes: object) -> None:
    """Replace existing attributes, so that a renamed attribute is an error instead of a no-op."""
    for name, value in attributes.items():
        if not hasattr(owner, name):
            raise AttributeError(f"{type(owner).__name__} has no {name}. Update this benchmark.")
        setattr(owner, name, value)


class Crowd:
    """Starts many nodes in this process, and makes them join the measured node."""

    def __init__(self, seed: int, tasks: Tasks) -> None:
        self._seed = (HOST, seed)
        self._tasks = tasks
        self._ready = asyncio.Queue[Node]()
        self._have_met = asyncio.Event()

    async def start(self, group: asyncio.TaskGroup, roots: Sequence[Path]) -> list[Node]:
        """Start a node for each data directory, and return the nodes once they know each other.

        One core cannot gossip about so many joins, so each node joins through the seed again
        instead.
        """
        with patch.object(RumourQueue, "put", lambda *_: None):
            for root, port in zip(roots, free_ports(HOST, len(roots)), strict=True):
                group.create_task(self._run(root, port))
            nodes = [await self._ready.get() for _ in roots]
            for node in (*nodes, *nodes):
                await node.membership.join([self._seed])
        self._have_met.set()
        for node in nodes:
            await node.storage.health._counter.count()
        return nodes

    async def _run(self, root: Path, port: int) -> None:
        config = NodeConfig(root.name, (HOST, port), HOST, port, slots=SLOTS)
        setting = setting_lookup(SETTINGS)
        with host_machine(root, setting, durable=False, has_environments=False) as machine:
            light = replace(machine, installation=SameInstallation(), meter=NoMeter())
            await run_node(light, config, self._ready.put_nowait, observe=self._lighten)

    def _lighten(self, node: Node) -> None:
        """Turn off the parts of a node that would be too expensive for hundreds in one process."""
        gossip = node.membership.run

        async def gossip_later() -> None:
            await self._have_met.wait()
            await gossip()

        async def scan_nothing(**_: object) -> None:
            node.storage._repair._core.begin_scan(0.0)
            node.storage._repair._core.end_scan()

        async def count_once() -> NodeInventory:
            if not counted:
                counted.append(await count())
            return counted[0]

        count = node.storage.health._counter.count
        counted = []
        _override(node.storage.health._counter, count=count_once)
        _override(node.clock, run=_do_nothing)
        _override(node.membership, run=gossip_later)
        _override(node.layout_group, _lead=_do_nothing)
        _override(node.probes, run=_do_nothing)
        _override(node.runner.memory, run=_do_nothing)
        _override(node.runner, _attempt=self._tasks.attempt)
        _override(node.runner.files, discard=lambda _: None)
        _override(node.runner._pool, supervise=_do_nothing)
        _override(node.storage, kademlia=None)
        _override(node.storage._repair, _scan=scan_nothing)
        _override(node.storage._repair._files, run=_do_nothing, is_done=True)
        _override(node.storage.catch_up, run=_do_nothing)
        _override(node.storage.health._scrub, run=_do_nothing)
        _override(node.storage.tag_settings, load=_do_nothing)


async def main(folder: str, seed: str, count: str, result: str) -> None:
    """Run the nodes until standard input ends."""
    tasks = Tasks(int(count), result)
    roots = [root for root in Path(folder).iterdir() if root.is_dir() and root.name != MEASURED]
    async with asyncio.TaskGroup() as group:
        nodes = await Crowd(int(seed), tasks).start(group, roots)
        gc.freeze()
        gc.enable()
        routes = Pages(nodes[0].api, time.time).routes
        print(json.dumps([route.path for route in routes]), flush=True)
        while await asyncio.to_thread(sys.stdin.readline):
            tasks.may_end.set()
        os._exit(0)  # a graceful shutdown, in which each node notifies all others, would be slow


if __name__ == "__main__":
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(files_max, 65536), files_max))
    logging.basicConfig(level=logging.ERROR)
    gc.set_threshold(100_000)
    gc.disable()
    with (
        patch("peerdisco.node.node.keep_saving_members", _do_nothing),
        patch("peerdisco.node.node._serve_clients", nullcontext),
    ):
        asyncio.run(main(*sys.argv[1:]))
