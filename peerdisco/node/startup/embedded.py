"""Runs a one-node cluster in a thread of a client's process.

The node's data is either temporary, or in the directory of `host/local_tags.py`. Only tags last
there. Jobs, their uploads and their caches are deleted when the node stops, or after a crash when
it next starts.
"""

import asyncio
import contextlib
import dataclasses
import logging
import os
import tempfile
import threading
from collections.abc import Callable
from pathlib import Path

from peerdisco.config import LOOPBACK, NodeConfig
from peerdisco.errors import PeerdiscoError
from peerdisco.host.free_ports import free_ports
from peerdisco.host.gevent_loop import GeventLoop, is_patched_by_gevent
from peerdisco.host.machine import host_machine
from peerdisco.host.storage.folder_memo_store import FolderMemoStore
from peerdisco.machine import Machine
from peerdisco.node.coordination.errors import JobUnreachable
from peerdisco.node.coordination.ports import STORAGE_ERRORS
from peerdisco.node.node import Node
from peerdisco.node.startup import leftovers
from peerdisco.node.startup.capacity import configure_capacity, read_embedded_options
from peerdisco.node.startup.daemon import NICENESS, run_with_local_token
from peerdisco.node.startup.local_directory import LocalDirectory, claim_local_directory
from peerdisco.node.startup.settings import setting_lookup
from peerdisco_common.addresses import Address
from peerdisco_common.urls import SCHEDULE_TAG, is_internal_tag
from peerdisco_dht.errors import TagRefused

logger = logging.getLogger(__name__)

START_TIMEOUT_S = 60.0
CLEAN_UP_TIMEOUT_S = 30.0
"""How long a program's exit waits for the clean-up. The next start continues it."""
STOP_TIMEOUT_S = 10.0
NO_SCHEDULES = (
    "a schedule needs a node that keeps running, but this node stops with its program. Run "
    "`peerdisco` to start a node, or set PEERDISCO to a cluster"
)


class Embedded:
    """A one-node cluster that runs in a thread of this process, until `close` is called.

    Args:
        directory: The directory that keeps the node's tags, or None for a temporary directory.
        refusal: The reason why the node refuses tags, or "" if it accepts them.
        resources: Holds the claim of `directory`, and is closed with the node.
    """

    def __init__(
        self,
        directory: LocalDirectory | None = None,
        refusal: str = "",
        resources: contextlib.ExitStack | None = None,
    ) -> None:
        self._directory = directory
        self._refusal = refusal
        self._resources = resources or contextlib.ExitStack()
        self._root = directory.root if directory else self._make_temporary_directory()
        self._ready = threading.Event()
        self._failure: BaseException | None = None
        self._request_stop: Callable[[], object] = lambda: None
        self.http_address: Address = (LOOPBACK, 0)
        self._thread = threading.Thread(target=self._run, name="peerdisco", daemon=True)
        self._thread.start()
        if not self._ready.wait(START_TIMEOUT_S) or self._failure is not None:
            reason = self._failure or "timed out"  # Closing would record its own cancellation.
            self.close()
            raise PeerdiscoError(f"the embedded node did not start: {reason}")

    def close(self) -> None:
        """Stop the node, and delete all data that does not last. Calling this again is harmless."""
        with contextlib.suppress(RuntimeError):  # The event loop has already ended.
            self._request_stop()
        clean_up_s = CLEAN_UP_TIMEOUT_S if self._directory else 0
        self._thread.join(clean_up_s + STOP_TIMEOUT_S)
        # A node that is still running keeps its lock, which the end of the process releases.
        if self._directory is None or not self._thread.is_alive():
            with contextlib.suppress(OSError):
                self._resources.close()

    def _make_temporary_directory(self) -> Path:
        try:
            folder = tempfile.TemporaryDirectory(
                prefix="peerdisco-embedded-", ignore_cleanup_errors=True
            )
        except OSError as error:
            raise PeerdiscoError(
                f"cannot create the embedded node's data directory: {error.strerror}. Set "
                "TMPDIR to a writable directory, or PEERDISCO to a running cluster."
            ) from error
        return Path(self._resources.enter_context(folder))

    def _run(self) -> None:
        try:
            # The user is waiting for these tasks, and no peer can suspect this node.
            setting = setting_lookup({NICENESS: 0})
            with host_machine(self._root, setting, durable=False) as machine:
                embedded = dataclasses.replace(
                    machine,
                    memo_store=lambda name, _: FolderMemoStore(name),
                    program_environment=os.environ.copy,
                    check_tag=self._check_tag,
                )
                loop_factory = GeventLoop if is_patched_by_gevent() else None
                with asyncio.Runner(loop_factory=loop_factory) as runner:
                    runner.run(self._main(embedded))
        except BaseException as error:
            self._failure = error.exceptions[0] if isinstance(error, ExceptionGroup) else error
            self._ready.set()

    def _check_tag(self, name: str, *, is_change: bool) -> None:
        if is_change and name.startswith(SCHEDULE_TAG) and (self._directory or self._refusal):
            raise TagRefused(NO_SCHEDULES)
        if is_internal_tag(name) and not leftovers.is_saved_result(name):
            return
        if self._refusal and not is_internal_tag(name):
            raise TagRefused(f"this program cannot use tags, because {self._refusal}")
        if is_change and self._directory is not None:
            self._directory.note_change()

    async def _main(self, machine: Machine) -> None:
        peer_port, http_port = free_ports(LOOPBACK, 2)
        self.http_address = (LOOPBACK, http_port)
        config = NodeConfig(
            name="embedded",
            advertise=(LOOPBACK, peer_port),
            listen_host=LOOPBACK,
            peer_port=peer_port,
            http_port=http_port,
            local=True,
        )
        config = configure_capacity(config, None, **read_embedded_options())
        loop = asyncio.get_running_loop()
        started: asyncio.Future[Node] = loop.create_future()
        must_stop = asyncio.Event()

        def stop() -> None:
            must_stop.set()
            started.cancel()

        self._request_stop = lambda: loop.call_soon_threadsafe(stop)
        if self._has_tags():
            await leftovers.hold_tasks(machine)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(run_with_local_token(machine, config, started.set_result))
            node = await started
            if self._has_tags():
                await leftovers.remove_jobs(node)
                await leftovers.release_tasks(node)
            self._ready.set()
            await must_stop.wait()
            if self._has_tags():
                await _clean_up(node)
            running.cancel()

    def _has_tags(self) -> bool:
        return self._directory is not None and self._directory.has_tags


async def _clean_up(node: Node) -> None:
    try:
        async with asyncio.timeout(CLEAN_UP_TIMEOUT_S):
            await leftovers.remove_jobs(node)
            await leftovers.collect_garbage_if_due(node)
    except (TimeoutError, JobUnreachable, *STORAGE_ERRORS) as error:
        logger.info("event=clean_up_delayed error=%r", error)


def start_temporary() -> Embedded:
    """Start a node whose tags are deleted when it stops. Raises PeerdiscoError if it cannot."""
    return Embedded()


def start_lasting(*, is_asked_for: bool) -> Embedded:
    """Start a node that keeps its tags, or else a node that refuses tags with the reason.

    `is_asked_for` ignores the machine's own node. Raises PeerdiscoError if no node can start.
    """
    resources = contextlib.ExitStack()
    try:
        directory = resources.enter_context(claim_local_directory(is_asked_for=is_asked_for))
    except (PeerdiscoError, OSError) as error:
        return Embedded(refusal=str(error))
    try:
        return Embedded(directory, resources=resources)
    except PeerdiscoError as error:
        return Embedded(refusal=f"it cannot open {directory.root}: {error}")
