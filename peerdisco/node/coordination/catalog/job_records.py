"""`JobRecords`: stores one replicated entry per job, which lists the job's Raft voters.

A record is created only if it is absent, so two nodes that receive the same submission agree on one
group. New voters are added to the record before they join the group, so the record always leads to
the job. When the job is over, the record becomes DONE, which tells a voter that was away that its
group is dissolved. The record is deleted a day or two after a purge, so a job without a record is
also over.

The record also fixes the job's wire version. A node that does not support this version must neither
form the group nor reopen its log after a restart. To enforce that, such a node fails to decode the
record while the job is active.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec

from peerdisco.messages import WIRE
from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco.node.coordination.ports import STORAGE_ERRORS
from peerdisco.node.coordination.state.record_messages import JobRecord, Keeper, RecordState
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht import Registers

PREFIX = "job/"
"""The prefix of the job records' keys, and of the names of the jobs' Raft groups."""
CREATED = 1
"""The version of a register that was created and never changed."""
CHANGES_MAX = 10
"""The maximum number of compare-and-set tries. Retries are rare, as writers seldom overlap."""
KEEPERS_MAX = 64
"""The maximum number of keepers in a record. Those that expire first are dropped."""
CREATED_REMEMBERED_MAX = 1000
"""How many new records are cached, so that their first change need not read them."""


class _VersionedRecord(Message, frozen=True, array_like=True):
    """Wraps an active job's record if the job needs protocol version 2 or later.

    Nodes that support only version 1 cannot decode this wrapper, so they leave the job alone.
    """

    wire: int
    record: JobRecord


class JobRecords:
    """Reads and updates job records: the replicated entries that map job names to Raft groups.

    Errors from the underlying key-value store propagate. OSError is raised if a record cannot be
    decoded, or if an active job needs a newer protocol version.
    """

    def __init__(self, registers: Registers, wire: int = WIRE) -> None:
        self._registers = registers
        self._wire = wire
        self._created: BoundedDict[str, JobRecord] = BoundedDict(CREATED_REMEMBERED_MAX)

    async def create(self, job: str, record: JobRecord) -> JobRecord:
        """Create the job's record unless it exists, and return the record that is now stored."""
        stored = await self._registers.create(PREFIX + job, _encode(record), is_sole=True)
        current = self._decode(stored)
        if current == record:
            self._created[job] = record
        return current

    async def read(self, job: str) -> JobRecord | None:
        register = await self._registers.read(PREFIX + job)
        return None if register is None else self._decode(register.value)

    async def versioned(self, job: str) -> tuple[int, JobRecord] | None:
        """Return a job's record together with its stored version, or None if there is no record."""
        register = await self._registers.read(PREFIX + job)
        return None if register is None else (register.version, self._decode(register.value))

    async def read_fence(self, job: str, *, is_known_active: bool = False) -> Fence | None:
        """Return the fence for a job's writes, or None if the job was archived or purged.

        With `is_known_active`, a record that this node has created need not be read again.
        """
        record = self._created.get(job) if is_known_active else None
        record = record or await self.read(job)
        if record is None or record.state is not RecordState.ACTIVE:
            return None
        return Fence.of(record)

    async def may_be_over(self, job: str) -> bool:
        """Return True unless the job is known to be active.

        The result is also True if the job's record cannot be read.
        """
        try:
            record = await self.read(job)
        except STORAGE_ERRORS:
            return True
        return record is None or record.state is not RecordState.ACTIVE

    async def founders(self, job: str) -> tuple[str, ...]:
        """Return the initial voters of a job's Raft group, or () if the voters may have changed.

        A voter that joins late needs this list, because the Raft log records only later changes.
        """
        register = await self._registers.read(PREFIX + job)
        if register is None or register.version != CREATED:
            return ()
        return self._decode(register.value).voters

    async def admit(self, job: str, voters: tuple[str, ...]) -> tuple[str, ...]:
        """Add nodes that are about to become Raft voters to a job's record.

        Returns all voters in the updated record, or () if the job has ended.
        """
        all_voters: tuple[str, ...] = ()

        def add_voters(record: JobRecord) -> JobRecord | None:
            nonlocal all_voters
            if record.state is not RecordState.ACTIVE:
                return None
            all_voters = tuple(dict.fromkeys((*voters, *record.voters)))
            return msgspec.structs.replace(record, voters=all_voters)

        return all_voters if await self._change(job, add_voters) else ()

    async def release(self, job: str, nodes: Sequence[str]) -> bool:
        """Remove former Raft voters from a job's record.

        Returns False if the job is over.

        Only the given nodes are removed, because another leader may have added voters meanwhile.
        """

        def remove_voters(record: JobRecord) -> JobRecord | None:
            if record.state is not RecordState.ACTIVE:
                return None
            voters = tuple(node for node in record.voters if node not in nodes)
            removed = [node for node in record.voters if node in nodes]
            left_out = tuple(dict.fromkeys((*record.left_out, *removed)))
            return msgspec.structs.replace(record, voters=voters, left_out=left_out)

        return await self._change(job, remove_voters)

    async def add_keepers(self, job: str, keepers: Sequence[Keeper]) -> None:
        """Record that the tags in `keepers` refer to the job's intermediate outputs.

        The outputs are then kept even if the job is purged.
        """

        def add(record: JobRecord) -> JobRecord:
            latest_first = sorted(
                dict.fromkeys((*record.keepers, *keepers)), key=lambda keeper: -keeper.until
            )
            return msgspec.structs.replace(record, keepers=tuple(latest_first[:KEEPERS_MAX]))

        await self._change(job, add)

    async def defer_purge(self, job: str) -> None:
        """Record that a job must be purged once the program that submitted it has ended."""
        await self._change(job, lambda record: msgspec.structs.replace(record, is_purge_due=True))

    async def finish(self, job: str, state: RecordState) -> bool:
        """Record that the job has ended. Return False if the job is unknown or purged."""

        def set_state(record: JobRecord) -> JobRecord | None:
            if record.state is RecordState.PURGED:
                return None
            return msgspec.structs.replace(record, state=state)

        return await self._change(job, set_state)

    async def finish_purge(self, job: str, read: tuple[int, JobRecord] | None) -> None:
        """Mark the job as purged in its record.

        `read` may be an earlier result of `versioned`, which can save reading the record again.
        """
        if read is not None and read[1].state is RecordState.DONE:
            purged = msgspec.structs.replace(read[1], state=RecordState.PURGED)
            if await self._set(job, read[0], purged):
                self._created.pop(job, None)
                return
        await self.finish(job, RecordState.PURGED)

    def forget(self) -> None:
        """Drop the cached records."""
        self._created.clear()

    async def _change(self, job: str, change: Callable[[JobRecord], JobRecord | None]) -> bool:
        """Apply `change` to the job's record with compare-and-set, retrying after conflicts.

        Returns False if there is no record, or if `change` returns None.
        """
        first = self._created.pop(job, None)
        new = None if first is None else change(first)
        # Try the cached record first, to save a read. This is safe because the compare-and-set
        # fails if the register has changed since its creation.
        if new is not None and await self._set(job, CREATED, new):
            return True
        for _ in range(CHANGES_MAX):
            register = await self._registers.read(PREFIX + job)
            if register is None:
                return False
            old = self._decode(register.value)
            new = change(old)
            if new is None:
                return False
            if new == old or await self._set(job, register.version, new):
                return True
        raise TimeoutError(f"cannot update the record of job {job!r}: too many concurrent changes")

    async def _set(self, job: str, version: int, record: JobRecord) -> bool:
        value = _encode(record)
        return await self._registers.compare_and_set(PREFIX + job, version, value, is_sole=True)

    def _decode(self, value: bytes) -> JobRecord:
        record = decode_record(value)
        if record.state is RecordState.ACTIVE and record.wire > self._wire:
            raise OSError(
                f"the job needs wire version {record.wire}; this node supports up to {self._wire}"
            )
        return record


def owner_of(key: str, value: bytes) -> str | None:
    """Return the job's name if a key-value entry is an active job's record, or else None.

    An active job still owns its blobs. A record that cannot be decoded counts as active, so that
    garbage collection never deletes blobs on a guess.
    """
    if not key.startswith(PREFIX):
        return None
    try:
        active = decode_record(value).state is RecordState.ACTIVE
    except OSError:
        active = True
    return key.removeprefix(PREFIX) if active else None


def is_over(key: str, value: bytes, now: float) -> bool:
    """Return True if a key-value entry is a purged job's record that is no longer needed.

    A purged job is still needed while a tag refers to its intermediate outputs.
    """
    if not key.startswith(PREFIX):
        return False
    try:
        record = decode_record(value)
    except OSError:
        return False
    return record.state is RecordState.PURGED and all(
        keeper.until < now for keeper in record.keepers
    )


def active_record(value: bytes) -> JobRecord | None:
    """Decode a stored job record, and return it if the job is active. Otherwise return None."""
    try:
        record = decode_record(value)
    except OSError:
        return None
    return record if record.state is RecordState.ACTIVE else None


def _encode(record: JobRecord) -> bytes:
    if record.state is RecordState.ACTIVE and supports(record.wire, Feature.VERSIONED_GROUPS):
        return encode(_VersionedRecord(record.wire, record))
    return encode(record)


def decode_record(value: bytes) -> JobRecord:
    """Decode a stored job record. Raises OSError if the value is not a job record."""
    with suppress(BadMessage):
        return decode(value, _VersionedRecord).record
    try:
        return decode(value, JobRecord)
    except BadMessage as error:
        raise OSError(f"cannot decode the record of a job: {error}") from None
