"""Finds secrets and stored programs that will make the next scheduled run fail.

The node that sends the notifications checks them, and publishes the result by gossip. Any node can
then report them in `peerdisco status` without a request.
"""

import asyncio
import math
from collections.abc import Callable, Iterable, Sequence

from peerdisco import jobpack
from peerdisco.node.access.secret_store import SecretStore
from peerdisco.node.notifications.outbox import Report
from peerdisco.node.schedules.scheduler import Scheduler
from peerdisco_common.codec import Message, decode_or, encode
from peerdisco_common.display import few
from peerdisco_common.rest.webhook import Event
from peerdisco_gossip import Member

KEY = "hazards"
CHECK_INTERVAL_S = 600.0
"""Hazards arise when nodes restart, which causes a check at once, so this interval can be long."""
NAMES_CHARACTERS_MAX = 200
"""Two lists of this length fit into a gossip value."""


class Hazards(Message, frozen=True, array_like=True):
    """The first few unreadable secrets, and the first few schedules that no node can run."""

    secrets: str = ""
    schedules: str = ""


def list_hazards(
    living: Iterable[Member], low_disks: Sequence[str], other_side: Sequence[str] = ()
) -> tuple[Report, ...]:
    """Return the hazards that these nodes have announced, and reports of the named nodes.

    The nodes in `low_disks` are nearly full, and the nodes in `other_side` have split off.
    """
    announced = Hazards()
    for member in living:
        announced = decode_or(member.metadata.get(KEY), Hazards, announced)
    details = {
        Event.CLUSTER_SPLIT: few(other_side) if other_side else "",
        Event.DISK_LOW: few(low_disks) if low_disks else "",
        Event.SECRET_UNREADABLE: announced.secrets,
        Event.PROGRAM_UNRUNNABLE: announced.schedules,
    }
    return tuple(Report(event.value, detail=detail) for event, detail in details.items() if detail)


class HazardCheck:
    """Checks the secrets and the schedules' programs, and announces the result.

    Args:
        pythons: Returns the Python versions of the live nodes that have slots.
        announce: Publishes a value by gossip.
    """

    def __init__(
        self,
        secrets: SecretStore,
        scheduler: Scheduler,
        pythons: Callable[[], Iterable[str]],
        announce: Callable[[bytes], None],
    ) -> None:
        self._secrets = secrets
        self._scheduler = scheduler
        self._list_pythons = pythons
        self._announce = announce
        self._announced = Hazards()
        self._pythons: frozenset[str] = frozenset()
        self._due_at = -math.inf
        self._is_runnable: dict[str, bool] = {}
        """The result for each current job pack, with `_pythons`."""

    async def refresh(self) -> None:
        """Check again if something may have changed. Raises StorageError."""
        now = asyncio.get_running_loop().time()
        pythons = frozenset(self._list_pythons())
        if pythons != self._pythons:
            self._pythons = pythons
            self._is_runnable = {}
            self._due_at = -math.inf
        has_new_pack = not self._scheduler.active_packs <= self._is_runnable.keys()
        if now < self._due_at and self._announced == Hazards() and not has_new_pack:
            return
        secrets = [secret.name for secret in await self._secrets.list() if not secret.readable]
        # The secrets are reported even if a program cannot be read.
        self._publish(Hazards(_shorten(secrets), self._announced.schedules))
        self._publish(Hazards(_shorten(secrets), _shorten(await self._list_unrunnable())))
        self._due_at = now + CHECK_INTERVAL_S

    def withdraw(self) -> None:
        """Stop announcing, because another node is responsible now."""
        self._due_at = -math.inf
        self._publish(Hazards())

    async def _list_unrunnable(self) -> list[str]:
        schedules = await self._scheduler.store.read()
        packs = {
            name: entry.definition.pack for name, entry in schedules.items() if not entry.paused
        }
        known = self._is_runnable
        self._is_runnable = {
            pack: known[pack] if pack in known else await self._check_pack(pack)
            for pack in packs.values()
        }
        return [name for name, pack in packs.items() if not self._is_runnable[pack]]

    async def _check_pack(self, pack: str) -> bool:
        data = await self._scheduler.ports.blobs.read(pack, limit_bytes=jobpack.PACK_BYTES_MAX)
        try:
            spec = jobpack.without_retired_interpreter(jobpack.parse(data, python=None).spec)
        except jobpack.BadPack:
            return True  # Such a defect is reported with its own message when a run fails to start.
        if spec.environment is not None:
            return not jobpack.is_retired(spec.environment.python)
        # If no node has slots, the workers may be started only for the night.
        return any(jobpack.runs_on(spec, python) for python in self._pythons or [jobpack.PYTHON])

    def _publish(self, hazards: Hazards) -> None:
        if hazards != self._announced:
            self._announced = hazards
            self._announce(b"" if hazards == Hazards() else encode(hazards))


def _shorten(names: list[str]) -> str:
    return few(names)[:NAMES_CHARACTERS_MAX] if names else ""
