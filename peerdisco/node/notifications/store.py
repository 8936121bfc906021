"""`NotificationStore`: keeps the webhook's state in one entry of the replicated key-value store.

The state consists of the webhook's settings, the record of which events were already reported, and
the queue of undelivered messages.
"""

from collections.abc import Awaitable, Callable

from peerdisco.node.notifications.core import State
from peerdisco_common.codec import decode, encode
from peerdisco_dht import Registers
from peerdisco_dht.errors import Unavailable

KEY = "notifications"
TRIES_MAX = 32


class NotificationStore:
    """Reads and updates the state of the notifications. All methods may raise StorageError."""

    def __init__(self, registers: Registers) -> None:
        self._registers = registers

    async def read(self) -> State:
        return (await self._read_versioned())[1]

    async def change(self, change: Callable[[State], Awaitable[State]]) -> State:
        """Atomically apply the function `change` to the notification state, and return the result.

        `change` is called again if another node writes concurrently. It may read other replicated
        values, which are then at least as new as the state that it receives.
        """
        for _ in range(TRIES_MAX):
            version, old = await self._read_versioned()
            new = await change(old)
            if new == old or await self._registers.compare_and_set(KEY, version, encode(new)):
                return new
        raise Unavailable("other nodes keep changing the notifications: try again")

    async def _read_versioned(self) -> tuple[int, State]:
        found = await self._registers.read(KEY)
        return (found.version, decode(found.value, State)) if found else (0, State())
