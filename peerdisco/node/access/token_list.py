"""The cluster's list of issued and revoked tokens, and this node's cached copy of that list.

The list is stored in one replicated register. A node refreshes its copy only while clients present
tokens, so an idle node sends no requests. The list is not needed to verify a token's signature or
permissions; see `security/tokens.py`.

If the register cannot be read, a *strict* token is refused once the copy is older than `TRUSTED_S`.
Any other token is accepted unless this node already knows that it was revoked.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable

from peerdisco.machine import Disk
from peerdisco.security.tokens import BadToken, Grant
from peerdisco_common.background import set_within
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht import Registers, StorageError

KEY = "tokens"
REVOKED_PATH = "revoked-tokens"

REFRESH_AFTER_S = 2.0
"""If the cached list is older than this, a request triggers a refresh in the background."""
WAIT_AFTER_S = 4.0
"""If the cached list is older than this, a request waits for the refresh. A revocation therefore
takes effect within 5 s, as long as the register can be read."""
TRUSTED_S = 60.0
"""While the register cannot be read, a copy of up to this age still admits strict tokens."""
WAIT_S = 2.0
READ_TIMEOUT_S = 4.0
RETRY_AFTER_S = 0.5
CHANGE_TIMEOUT_S = 10.0

ENTRIES_MAX = 2000
"""No strict token can be created once the list contains this many strict or revoked tokens."""
REVOCATIONS_MAX = 2 * ENTRIES_MAX
PLAIN_MAX = 100
"""How many non-strict tokens of each kind stay listed; scripts may create one for each request."""
CLOCKS_DIFFER_S = 86400.0
"""A revocation is kept this long after its token expires, because a node whose clock is behind
would still accept the token."""

_FAILURES = (StorageError, OSError, BadMessage)  # a timeout is an OSError

logger = logging.getLogger(__name__)


class TokenEntry(Message, frozen=True, array_like=True):
    """The record of an issued token, without its secret. `TokenView` describes the fields."""

    id: str
    kind: str
    expires_at: float
    name: str = ""
    read_only: bool = False
    strict: bool = False
    created_at: float = -1
    creator: str = ""
    parent: str = ""
    revoked: bool = False


class _Stored(Message, frozen=True, array_like=True):
    entries: tuple[TokenEntry, ...] = ()


class Unconfirmed(OSError):
    """Raised when the cluster's list of issued and revoked tokens is unavailable.

    Another node, or a later retry, may succeed.
    """


class ListFull(Exception):
    """Raised when the cluster's list of tokens has no room for another. Nothing was changed."""


class TokenList:
    """One node's cached copy of the cluster's list of issued and revoked tokens."""

    def __init__(self, registers: Registers, disk: Disk, wall_time: Callable[[], float]) -> None:
        self._registers = registers
        self._disk = disk
        self._wall_time = wall_time
        self._now = asyncio.get_running_loop().time
        self._revoked: dict[str, TokenEntry] = {}
        """Entries stay until they expire, so that a stale read cannot undo a revocation."""
        self._names: dict[str, str] = {}
        """The names of the strict tokens that were last seen in the list, by their ids."""
        self._is_loaded = False
        self._confirmed_at = self._wanted_at = -math.inf
        self._is_failing = False
        self._wanted = asyncio.Event()
        self._tried = asyncio.Event()
        self._changing = asyncio.Lock()

    async def check(self, grant: Grant) -> None:
        """Check that a token has not been revoked, given its signed part `grant`.

        The cached list of tokens is refreshed if necessary. Raises BadToken if the token was
        revoked. Raises Unconfirmed if the token requires a recent revocation check, and the cached
        list is too old.
        """
        age_s = self._now() - self._confirmed_at
        is_new = grant.is_strict and grant.id not in self._names  # issued by another node
        if (is_new or age_s > REFRESH_AFTER_S) and grant.id not in self._revoked:
            self._request_refresh()
            # Do not wait while reads are failing, or an outage would delay every request.
            if (is_new or age_s > WAIT_AFTER_S) and not self._is_failing:
                await self._wait_for_refresh()
        if grant.id in self._revoked:
            raise BadToken(f"the token {grant.id} has been revoked: ask for a new one")
        if not self.admits(grant):
            raise Unconfirmed(
                "this node cannot confirm with a majority of the nodes that the token has not "
                "been revoked: try another node, or run `peerdisco status` as the node's own user, "
                "on its machine and without PEERDISCO. If most nodes are permanently lost, run "
                "`peerdisco recover` there"
            )

    def admits(self, grant: Grant) -> bool:
        """Return True if a token is acceptable according to the cached list of revoked tokens.

        `grant` is the token's signed part. The cache is not refreshed.
        """
        is_trusted = self._now() - self._confirmed_at <= TRUSTED_S
        return grant.id not in self._revoked and (is_trusted or not grant.is_strict)

    def name_of(self, grant: Grant) -> str:
        """Return the name under which a token was issued.

        The token must have been checked already. Returns "" if it has no name or was revoked.
        """
        return "" if grant.id in self._revoked else self._names.get(grant.id, "")

    async def entries(self) -> list[TokenEntry]:
        """Return the unexpired tokens, including revoked ones. Raises Unconfirmed."""
        entries = await self._change(lambda entries: entries, CHANGE_TIMEOUT_S)
        return [entry for entry in entries if entry.expires_at >= self._wall_time()]

    async def add(self, entry: TokenEntry) -> None:
        """Add a token to the list.

        If the token is strict (requires a recent revocation check), a failure raises Unconfirmed or
        ListFull. For any other token, failures are ignored.
        """
        if entry.strict:
            await self._change(lambda entries: _add_entry(entries, entry), CHANGE_TIMEOUT_S)
        elif not self._is_failing:
            try:
                await self._change(lambda entries: _add_entry(entries, entry), WAIT_S)
            except Unconfirmed:
                self._request_refresh()  # a read shows whether the register is reachable again

    async def revoke(self, entry: TokenEntry) -> None:
        """Record in the cluster's token list that a token is revoked.

        Raises Unconfirmed or ListFull.
        """
        assert entry.revoked
        await self._change(lambda entries: _add_entry(entries, entry), CHANGE_TIMEOUT_S)

    async def run(self) -> None:
        """Reload the cached list of tokens on demand, until cancelled.

        A reload is requested when a token check needs a more recent list.

        A failed read is retried in the background, and requests do not wait for those retries.
        """
        while True:
            await self._wanted.wait()
            try:
                async with asyncio.timeout(READ_TIMEOUT_S):
                    await self._read()
                self._is_failing = False
            except _FAILURES as error:
                logger.debug("token_list_unread reason=%r", error)
                self._is_failing = self._now() < self._wanted_at + TRUSTED_S
            self._tried.set()
            self._tried = asyncio.Event()
            if self._is_failing:
                await asyncio.sleep(RETRY_AFTER_S)
            else:
                self._wanted.clear()

    def _request_refresh(self) -> None:
        self._wanted_at = self._now()
        self._wanted.set()

    async def _wait_for_refresh(self) -> None:
        if not await set_within(self._tried, WAIT_S):
            self._is_failing = self._wanted.is_set()  # unless the read has just ended

    async def _change(
        self, change: Callable[[list[TokenEntry]], list[TokenEntry]], timeout_s: float
    ) -> list[TokenEntry]:
        """Apply `change` to the list with compare-and-set, and return the resulting list."""
        try:
            async with asyncio.timeout(timeout_s), self._changing:
                while True:
                    version, entries = await self._read()
                    changed = change(entries)
                    if changed == entries:
                        return entries
                    value = encode(_Stored(tuple(changed)))
                    if await self._registers.compare_and_set(KEY, version, value):
                        await self._remember(changed)
                        return changed
        except _FAILURES as error:
            raise Unconfirmed(
                "the list of tokens needs a majority of the nodes, but too few responded in time: "
                "see `peerdisco status`, and try again"
            ) from error

    async def _read(self) -> tuple[int, list[TokenEntry]]:
        await self._load()
        began_at = self._now()
        found = await self._registers.read(KEY)
        stored = decode(found.value, _Stored) if found else _Stored()
        entries = [entry for entry in stored.entries if self._is_kept(entry)]
        await self._remember(entries)
        # Date the copy from the start of the read, which may miss revocations made after that.
        self._confirmed_at = max(self._confirmed_at, began_at)
        return (found.version if found else 0), entries

    def _is_kept(self, entry: TokenEntry) -> bool:
        return self._wall_time() <= entry.expires_at + (CLOCKS_DIFFER_S if entry.revoked else 0)

    async def _load(self) -> None:
        """Load the revoked tokens from disk, so they are rejected even without a quorum."""
        if not self._is_loaded and await self._disk.size(REVOKED_PATH) is not None:
            with contextlib.suppress(BadMessage):
                saved = decode(await self._disk.read(REVOKED_PATH), _Stored)
                self._revoked |= {entry.id: entry for entry in saved.entries}
        self._is_loaded = True

    async def _remember(self, entries: list[TokenEntry]) -> None:
        """Cache the names and revocations of these tokens, and save new revocations to disk."""
        self._names = {entry.id: entry.name for entry in entries if entry.strict}
        revoked = {
            entry.id: entry for entry in entries if entry.revoked and entry.id not in self._revoked
        }
        if revoked:
            unexpired = filter(self._is_kept, self._revoked.values())
            self._revoked = {entry.id: entry for entry in unexpired} | revoked
            with contextlib.suppress(OSError):  # a full disk must not lock anybody out
                await self._disk.write(REVOKED_PATH, encode(_Stored((*self._revoked.values(),))))


def _add_entry(entries: list[TokenEntry], entry: TokenEntry) -> list[TokenEntry]:
    """Return a copy of the token list that includes `entry`.

    An existing entry with the same ID is replaced. Raises ListFull if the list has no room.
    """
    others = [other for other in entries if other.id != entry.id]
    plain = [other for other in others if not (other.strict or other.revoked)]
    if not (entry.strict or entry.revoked):
        # A plain token works without its entry, so the oldest entries can make room.
        same_kind = [other.id for other in plain if other.kind == entry.kind]
        dropped = set(same_kind[: 1 - PLAIN_MAX])
        return [*(other for other in others if other.id not in dropped), entry]
    count = len(others) - len(plain)
    is_listed = entry.strict and len(others) < len(entries)
    if count >= (REVOCATIONS_MAX if entry.revoked else ENTRIES_MAX) and not is_listed:
        raise ListFull(
            f"the list of tokens is full: it has {count}, and revoked tokens count until a day "
            "after they expire. Wait until some have expired, and give tokens a shorter --ttl"
        )
    return [*others, entry]
