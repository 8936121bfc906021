"""Runs the one-node cluster of a program that has no other cluster.

The node starts in a private directory. At the first use of a tag, it locks the directory of
`host/local_tags.py`, stops, copies its jobs there (`moving.py`), and starts again at the same
address. Clients retry meanwhile, as at any restart. Only tags last in that directory
(`leftovers.py`).
"""

import asyncio
import dataclasses
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from peerdisco.errors import PeerdiscoError
from peerdisco.host import local_tags
from peerdisco.host.machine import host_machine
from peerdisco.host.processes.forked_parent import ForkedParent, LazyProcesses
from peerdisco.host.program_directory import ProgramDirectory
from peerdisco.host.program_link import ProgramLink
from peerdisco.host.storage.folder_memo_store import FolderMemoStore
from peerdisco.node.assembly import Node
from peerdisco.node.startup import leftovers, moving
from peerdisco.node.startup.capacity import configure_capacity, read_embedded_options
from peerdisco.node.startup.local_directory import LocalDirectory
from peerdisco.node.startup.local_node import NICENESS, configure_alone, run_during
from peerdisco.node.startup.settings import setting_lookup
from peerdisco_common.urls import SCHEDULE_TAG, is_internal_tag
from peerdisco_dht.errors import TagRefused, Unavailable

RESTART_PAUSE_S = 1.0
DRAIN_S = 5.0
"""How long the move to the directory of tags waits for running tasks, which would start again."""
DRAIN_POLL_S = 0.02
COMMIT_S = 0.5
"""How long the move waits after the last task, so that its result is committed."""
TASKS_REPEAT = (
    "the running tasks will start again, because the embedded node restarts at the first use of a "
    'tag. To avoid that, use any tag before you start a job, as in DDFS().exists("orders")'
)
NO_SCHEDULES = (
    "a schedule needs a node that keeps running, but this node stops with its program. Run "
    "`peerdisco` to start a node, or set PEERDISCO to a cluster"
)


class Embedded:
    """A one-node cluster that serves one program.

    Args:
        peer: The value of `peer` that has selected the node.
    """

    def __init__(
        self, program: ProgramLink, peer: str, private: ProgramDirectory, parent: ForkedParent
    ) -> None:
        self._program = program
        self._parent = parent
        self._config = configure_capacity(configure_alone(), None, **read_embedded_options())
        self._directory: LocalDirectory | None = None
        self._move_failure = ""
        self._has_started = self._is_down = False
        if peer != local_tags.TEMPORARY:
            self._directory = LocalDirectory(program.process, is_asked_for=peer == local_tags.PEER)
            with suppress(OSError):
                self._root = private.make(self._directory.root.parent)
                self._directory.share_identity(self._root)
                return
        try:
            self._root = private.make(Path(tempfile.gettempdir()))
        except OSError as error:
            raise PeerdiscoError(
                f"cannot create its data directory: {error.strerror}. Set TMPDIR to a writable "
                "directory, or PEERDISCO to a running cluster."
            ) from error
        if self._directory is not None:
            self._directory.share_identity(self._root)

    async def serve(self) -> None:
        """Run the node until the program exits. After its first start, it survives any failure."""
        program = self._program
        while not program.is_exiting:
            try:
                await self._run()
            except Exception as error:
                if not self._has_started:
                    raise
                if not self._is_down:
                    _say(f"the embedded node has stopped, and will try to start again: {error}")
                self._is_down = True
                self._move_failure = ""  # It will be outdated when the node is back.
                await asyncio.sleep(0 if program.is_exiting else RESTART_PAUSE_S)
            if program.wake.is_set() and not program.is_exiting:
                program.wake.clear()
                await self._move()

    @property
    def _has_moved(self) -> bool:
        return self._directory is not None and self._root == self._directory.root

    async def _run(self) -> None:
        # The user is waiting for these tasks, and no peer can suspect this node.
        setting = setting_lookup({NICENESS: 0})
        # Only Linux can reserve disk space without writing it.
        has_reserve = self._has_moved and sys.platform == "linux"
        with host_machine(self._root, setting, durable=has_reserve) as machine:
            embedded = dataclasses.replace(
                machine,
                processes=LazyProcesses(self._root, self._parent),
                memo_store=lambda name, _: FolderMemoStore(name),
                program_environment=self._program.receive,
                check_tag=self._check_tag,
            )
            is_clean = await run_during(embedded, self._config, self._serve_program)
        if is_clean:
            leftovers.note_clean(self._root)

    async def _serve_program(self, node: Node) -> bool:
        """Return when the node must stop, with True if only tags are left in their directory."""
        if not self._has_started:
            self._program.tell(node.invitations.http_address)
        self._has_started, self._is_down = True, False
        await self._program.wake.wait()
        if self._has_moved:
            await leftovers.remove_jobs(node)
            await leftovers.collect_garbage_if_due(node)
            return True
        node.pauses.close("the node is about to stop")
        with suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_S):
                while node.runner.running() and not self._program.is_exiting:
                    await asyncio.sleep(DRAIN_POLL_S)
                    await asyncio.sleep(0 if node.runner.running() else COMMIT_S)
        if node.runner.running() and not self._program.is_exiting:
            _say(TASKS_REPEAT)
        return False

    async def _move(self) -> None:
        """Move the stopped node to the directory of tags, or else keep the reason for a refusal."""
        assert self._directory is not None
        try:
            await leftovers.clean_up(self._directory.root)
            await moving.move_jobs(self._root, self._directory.root)
            self._root = self._directory.root
        except Exception as error:
            self._move_failure = f"it cannot open {self._directory.root}: {error}"
            self._directory.unlock()

    def _check_tag(self, name: str, *, is_change: bool) -> None:
        if self._directory is None:
            return
        if is_change and name.startswith(SCHEDULE_TAG):
            raise TagRefused(NO_SCHEDULES)
        if is_internal_tag(name) and not leftovers.is_saved_result(name):
            return
        if self._has_moved:
            if is_change and self._directory.note_change():
                _say(f"without a cluster, tags are stored in {self._root}")
            return
        refusal, self._move_failure = self._move_failure, ""
        if refusal := refusal or self._directory.lock(self._root):
            if is_internal_tag(name):
                return
            raise TagRefused(f"this program cannot use tags, because {refusal}")
        self._program.wake.set()
        raise Unavailable("the embedded node is opening the directory of its tags")


def _say(text: str) -> None:
    with suppress(OSError, ValueError):  # A closed stream must not stop the node.
        print(f"peerdisco: {text}", file=sys.stderr, flush=True)
