"""Limits on how often nodes may send and repeat messages.

Each event takes constant time. Pure: it does no I/O and reads no clock.

They are far above what a healthy cluster needs and far below a retry storm, which multiplies
traffic by hundreds (the `kademlia` package sent each of 2,008 stores 31 times, and the number kept
growing).
"""

from peerdisco_sim.rules.raft import Fail

WINDOW_S = 5.0


class RateLimit:
    """Checks that no node exceeds a rate of `per_second` events, such as messages or bytes.

    The rate is averaged over windows of `WINDOW_S` seconds. A violation of `rule` is reported once
    for each window in which a node exceeds it.
    """

    def __init__(self, fail: Fail, rule: str, per_second: float) -> None:
        self._fail = fail
        self._rule = rule
        self._limit = per_second * WINDOW_S
        self._window: dict[str, int] = {}
        self._count: dict[str, float] = {}

    def add(self, who: str, now: float, amount: float = 1.0) -> None:
        """Count `amount` events for the node `who`, and check them against the limit."""
        window = int(now / WINDOW_S)
        if self._window.get(who) != window:
            self._window[who], self._count[who] = window, 0.0
        before = self._count[who]
        self._count[who] = count = before + amount
        if before <= self._limit < count:
            self._fail(self._rule, f"over {self._limit:.0f} within {WINDOW_S:.0f} s", who)


class CopyLimit:
    """Checks that a node does not send the same blob to the same peer too often.

    The limit is two copies, plus one for each upload of the blob. See rule B8.
    """

    def __init__(self, fail: Fail, times: int = 2) -> None:
        self._fail = fail
        self._times = times
        self._copied: dict[tuple[str, str, str], int] = {}
        self._puts: dict[tuple[str, str], int] = {}

    def put(self, node: str, blob: str) -> None:
        """Record that a client uploads this blob through the node, which allows one more copy."""
        self._puts[node, blob] = self._puts.get((node, blob), 0) + 1

    def lost(self, node: str, blob: str) -> None:
        """Note that a node's copy was corrupt or deleted, so the blob may be sent again."""
        for key in [key for key in self._copied if key[1:] == (node, blob)]:
            del self._copied[key]

    def lost_all(self, node: str) -> None:
        """Note that a node has lost its disk, so all blobs may be sent to it again."""
        for key in [key for key in self._copied if key[1] == node]:
            del self._copied[key]

    def copied(self, source: str, target: str, blob: str) -> None:
        """Record that `target` has stored a copy from `source`, and check the number of copies."""
        key = (source, target, blob)
        count = self._copied[key] = self._copied.get(key, 0) + 1
        if count > self._times + self._puts.get((source, blob), 0):
            detail = f"{blob[:15]} was given to {target} {count} times"
            self._fail("B8 copied again and again", detail, source)
