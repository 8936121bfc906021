"""The part that every node plays in a recovery: it reports its Raft groups, and pauses schedules.

A survivor may have missed a schedule's last runs, and would repeat them as soon as the schedules
can be read again. The schedules cannot be paused before that moment either. Each survivor therefore
saves a note first, and starts no run until it has paused all schedules.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Iterable, Sequence

from peerdisco.machine import Disk, MetadataStore
from peerdisco.node.coordination.ports import STORAGE_ERRORS
from peerdisco.node.joining.bootstrap import WHO
from peerdisco.node.joining.seed_joiner import known_addresses
from peerdisco.node.peers import NotServed, Peers
from peerdisco.node.schedules import requests
from peerdisco.node.schedules.store import ScheduleStore
from peerdisco_common.addresses import Address
from peerdisco_common.background import each
from peerdisco_common.codec import Message, decode, encode
from peerdisco_common.rest.recovery import PAUSE_REASON
from peerdisco_election import Groups, MemberReport, report_of

logger = logging.getLogger(__name__)

REPORT = "recovery/report"
PAUSE = "recovery/pause-schedules"
PAUSE_ROW = b"recovery/pause-schedules"
TIMEOUT_S = 3.0
RETRY_S = 1.0
RECOVERING_S = 60.0
"""A recovery counts as running for this long after its last request."""


class Report(Message, frozen=True, array_like=True):
    """A node's state, as far as a recovery depends on it.

    Attributes:
        groups: The Raft groups that the node runs.
        unopened: The groups that the node stores, but has not been able to open since its start.
        voterless: The groups of the active jobs that have lost most of their voters.
        is_pausing: Whether the node still has to pause the schedules.
    """

    groups: tuple[MemberReport, ...]
    unopened: tuple[str, ...]
    voterless: tuple[str, ...]
    is_pausing: bool


class Survivors:
    """Sends the requests of a recovery to the other nodes, and serves these requests."""

    def __init__(
        self,
        disk: Disk,
        log: MetadataStore,
        peers: Peers,
        groups: Groups,
        list_voterless: Callable[[], Sequence[str]],
    ) -> None:
        self._disk = disk
        self._log = log
        self._peers = peers
        self._groups = groups
        self._list_voterless = list_voterless
        self._asked_at = -math.inf
        self._must_pause = asyncio.Event()
        if log.get(PAUSE_ROW) is not None:
            self._must_pause.set()
        peers.serve(REPORT, self._on_report)
        peers.serve(PAUSE, self._on_pause)

    async def collect_reports(self, nodes: Iterable[str]) -> dict[str, Report | None]:
        """Return the responding nodes, each with its report, or None if it sends no report."""
        reports: dict[str, Report | None] = {}

        async def ask_node(node: str) -> None:
            try:
                response = await self._peers.call(node, REPORT, b"", timeout=TIMEOUT_S)
                reports[node] = decode(response, Report)
            except NotServed:
                reports[node] = None
            except OSError as error:
                logger.debug("recovery_report_missing node=%s error=%s", node, error)

        async def ask_address(address: Address) -> None:
            with contextlib.suppress(OSError):
                node = await self._peers.call_address(address, WHO, b"", timeout=TIMEOUT_S)
                reports.setdefault(node.decode(), None)

        addresses = {node: self._peers.address_of(node) for node in nodes}
        await each([*addresses], ask_node)
        if None in addresses.values():  # After a restart, gossip needs time to find all nodes.
            saved = await known_addresses(self._disk)
            await each([entry for entry in saved if entry not in addresses.values()], ask_address)
        return dict(sorted(reports.items()))

    async def request_pause(self, nodes: Sequence[str]) -> None:
        """Make these nodes pause all schedules before they start another run. Raises OSError."""

        async def ask(node: str) -> None:
            await self._peers.call(node, PAUSE, b"", timeout=TIMEOUT_S)

        await each(nodes, ask)

    def is_recovering(self) -> bool:
        return asyncio.get_running_loop().time() - self._asked_at < RECOVERING_S

    def is_pausing(self) -> bool:
        return self._must_pause.is_set()

    async def run(self, schedules: ScheduleStore) -> None:
        """Pause all schedules whenever a recovery has requested that, until cancelled."""
        while True:
            await self._must_pause.wait()
            try:
                for name in await schedules.read():
                    await schedules.change(
                        name, lambda old: old and requests.pause(old, old.paused or PAUSE_REASON)
                    )
                await self._log.commit([(PAUSE_ROW, None)])
                self._must_pause.clear()
            except STORAGE_ERRORS as error:
                logger.info("schedules_not_paused_yet error=%s", error)
                await asyncio.sleep(RETRY_S)

    async def _on_pause(self, _peer: str, _body: bytes) -> bytes:
        await self._log.commit([(PAUSE_ROW, b"")])
        self._must_pause.set()
        return b""

    async def _on_report(self, _peer: str, _body: bytes) -> bytes:
        self._asked_at = asyncio.get_running_loop().time()
        groups = {name: self._groups.get(name) for name in self._groups.names()}
        return encode(
            Report(
                groups=tuple(report_of(group) for group in groups.values() if group is not None),
                unopened=tuple(name for name, group in groups.items() if group is None),
                voterless=tuple(self._list_voterless()),
                is_pausing=self.is_pausing(),
            )
        )
