"""A whole node in this process, for tests of the REST API, the pages, the client and commands."""

import asyncio
import inspect
import os
import threading
import time
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from types import MappingProxyType
from typing import Any
from unittest.mock import patch

import aiohttp
import msgspec
from aiohttp import web

from peerdisco.config import NodeConfig
from peerdisco.host.free_ports import free_ports
from peerdisco.host.machine import host_machine
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.storage.uploads import Uploads
from peerdisco.node.assembly import Node
from peerdisco.node.joining.identity import save_secret
from peerdisco.node.node import run_node
from peerdisco_webui import make_app, serving
from peerdisco_webui.http.wire import json_response

HOST = "127.0.0.1"
START_TIMEOUT_S = 60.0
TEMPROOT = "PYTEST_DEBUG_TEMPROOT"
"""Names the directory for temporary files; see `conftest.py`."""


class WholeNode:
    """The product's node on the real machine, in a thread of this process.

    Args:
        name: Display name.
        beside: A node of the cluster to join; None creates a cluster.
        settings: As of `--set`.

    Attributes:
        node: Its parts; use them on its loop, through `do`.
        address: The address for clients.
        directory: Its data directory.
    """

    node: Node
    directory: Path
    _thread: _LoopThread
    _task: Any

    def __init__(self, name="node-a", beside=None, settings=MappingProxyType({})):
        peer_port, http_port = free_ports(HOST, 2)
        self.address = f"{HOST}:{http_port}"
        self._config = NodeConfig(
            name=name,
            advertise=(HOST, peer_port),
            listen_host=HOST,
            peer_port=peer_port,
            http_port=http_port,
            slots=2,
            local=True,
            trusts_local_users=True,
            seeds=(beside.node.config.advertise,) if beside else (),
        )
        self._secret = beside.node.identity.secret if beside else None
        self._settings = {"layout.join_after_s": 0.0, **settings}
        self._thread = beside._thread if beside else _LoopThread()
        self._owns_thread = beside is None
        ready: Future[Node] = Future()
        self._running = self._thread.start(self._run(ready.set_result))
        wait([ready, self._running], START_TIMEOUT_S, FIRST_COMPLETED)
        if self._running.done():
            self._running.result()  # raises why it could not start
        self.node = ready.result(0)

    def do(self, function, *arguments, **more):
        """Call a function on the node's loop, and await its result if necessary."""

        async def call():
            result = function(*arguments, **more)
            return await result if inspect.isawaitable(result) else result

        return self._thread.start(call()).result(START_TIMEOUT_S)

    def app(self, answers=MappingProxyType({}), **settings):
        """The node's application with other settings.

        `answers` replaces responses by route, for states of a cluster that a test cannot cause.
        """

        def answering(route):
            async def answer(request):
                del request
                return json_response(answers[f"{route.method} {route.path}"])

            is_made_up = f"{route.method} {route.path}" in answers
            return replace(route, handler=answer) if is_made_up else route

        defaults = {"wall_time": time.time, "logins": self.node.api.tokens.logins}
        made: web.Application = self.do(
            make_app,
            self.node.api,
            tuple(map(answering, self.node.api.routes())),
            **{**defaults, **settings},
        )
        return made

    @contextmanager
    def serving(self, app, port=0, **settings):
        """Open another listener of the node; yields its address."""
        # The kernel's choice would repeat ports.
        listener = serving(app, HOST, port or free_ports(HOST, 1)[0], **settings)
        host, port = self.do(listener.__aenter__)
        try:
            yield f"{host}:{port}"
        finally:
            self.do(listener.__aexit__, None, None, None)

    @asynccontextmanager
    async def client(self, app, **settings):
        """An HTTP client of such a listener."""
        with self.serving(app) as address:
            async with aiohttp.ClientSession(f"http://{address}", **settings) as client:
                yield client

    def clear(self):
        """Delete all jobs and tags of the cluster for good, also tags with tokens."""
        with patch("peerdisco_dht.tags.head.may_write", return_value=True):
            self.do(self._clear)

    async def _clear(self):
        jobs, tags = self.node.coordination.jobs, self.node.storage.tags
        async with asyncio.TaskGroup() as group:
            for job in (await jobs.list()).jobs:
                group.create_task(jobs.purge(job.name))
        async with asyncio.TaskGroup() as group:
            for deleted in (False, True):
                after = ""
                while after is not None:  # the traces of earlier tests' tags fill pages, too
                    page = await tags.list(after=after, deleted=deleted)
                    for name in page.names:
                        group.create_task(tags.delete(name, now=True))
                    after = page.next

    def close(self):
        """Stop the node. The one that created the cluster must be the last."""
        self._thread.loop.call_soon_threadsafe(self._task.cancel)
        self._running.result()
        if self._owns_thread:
            self._thread.close()

    async def _run(self, ready):
        def setting(name, default):
            return self._settings.get(name, default)

        self._task = asyncio.current_task()
        with (
            TemporaryDirectory(prefix="peerdisco-", dir=os.environ.get(TEMPROOT)) as directory,
            # No test fills this node's disk, so it need not allocate a reserve of 64 MB.
            host_machine(Path(directory), setting, durable=False) as machine,
            suppress(asyncio.CancelledError),
        ):
            self.directory = Path(directory)
            if self._secret is not None:
                await save_secret(machine.disk, self._secret)
            await run_node(machine, self._config, ready)


@contextmanager
def two_nodes(settings=MappingProxyType({})):
    """A cluster of node-a and node-b, both with replicas of everything."""
    first = WholeNode(settings=settings)
    second = WholeNode("node-b", first, settings)
    while len(first.node.storage.layout.nodes) < 2 or first.node.storage.layout.previous:
        time.sleep(0.02)
    try:
        yield first, second
    finally:
        second.close()
        first.close()


class Listeners:
    """Addresses of nodes that they announce to clients; a test can close one as if a node died."""

    def __init__(self, monkeypatch, nodes, port=0):
        self._open = [ExitStack() for _ in nodes]
        self.addresses = []
        for stack, node in zip(self._open, nodes, strict=True):
            # Uploads end with their application; else a mover would go on receiving one.
            blobs = node.node.api.blobs
            monkeypatch.setattr(blobs, "uploads", Uploads(blobs._movers))
            app = node.app(services=[blobs.uploads.serve])
            self.addresses.append(stack.enter_context(node.serving(app, port)))
        members, ids = ClusterApi.members, [node.node.identity.node_id for node in nodes]
        places = dict(zip(ids, self.addresses, strict=True))

        def moved(api):
            return [
                msgspec.structs.replace(member, http=places.get(member.id, member.http))
                for member in members(api)
            ]

        monkeypatch.setattr(ClusterApi, "members", moved)

    def stop(self, index):
        """Close one; returns when its port is closed."""
        self._open[index].close()

    def close(self):
        """Close all."""
        for stack in self._open:
            stack.close()


class _LoopThread:
    """A thread with an event loop.

    Nodes of one cluster share it: msgspec must not see a type for the first time in two threads.
    """

    def __init__(self):
        self.loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def start(self, work):
        return asyncio.run_coroutine_threadsafe(work, self.loop)

    def close(self):
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()

    def _run(self):
        with asyncio.Runner(loop_factory=lambda: self.loop):
            self.loop.run_forever()
