"""`Marker`: the mark phase of garbage collection, which finds the blobs that are referenced.

For each partition that the collector assigns to it, a marker asks a majority of the replicas which
registers exist, and reads each register linearizably. It then sends the ID of every referenced blob
to that blob's replicas.

The last message to each node lists the partitions that are complete. It is sent only after the node
has acknowledged all earlier messages, so a lost message can never make a blob appear unreferenced.
"""

import functools
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import msgspec

from peerdisco_common.codec import BadMessage, decode
from peerdisco_common.grouping import group_pairs
from peerdisco_dht.blobs.identity import digest_of
from peerdisco_dht.blobs.replica_sets import USUAL
from peerdisco_dht.calls import Method
from peerdisco_dht.collection.kept import select_largest
from peerdisco_dht.collection.messages import IDS_MAX, Marked, MarkPartitions, Marks, Restorable
from peerdisco_dht.collection.participant import MARKS
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.keys import partition_of_key, partition_of_name
from peerdisco_dht.layout.cache import QuorumSets
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.acceptors import fetch_rows
from peerdisco_dht.registers.handover import fetch_register_names
from peerdisco_dht.registers.messages import RegisterValue
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.tags import PREFIX, ids_in

logger = logging.getLogger(__name__)

MARK = Method("dht/collection/mark", MarkPartitions, Marked)
PEEKS_AT_A_TIME = 64
USERS_MAX = 256
"""Maximum number of tag and job names in one message."""
TRIES_MAX = 3
"""Maximum number of attempts to mark, if the layout changes without moving any data."""


class References(msgspec.Struct, frozen=True):
    """The blobs that one metadata record, such as a tag, protects from garbage collection.

    Attributes:
        blobs: The IDs of the blobs that the record references.
        owners: The names of owners, such as active jobs, whose blobs must all be kept.
        replicas: The number of copies requested for the blobs, or 0 for the cluster's default.
        segments: The blobs that store parts of the record itself, such as a long tag's entries.
            They cannot be recreated, so they get at least the default number of copies.
        restorable: Set if some of the blobs are kept only so that a tag can be restored.
    """

    blobs: Sequence[str] = ()
    owners: Sequence[str] = ()
    replicas: int = USUAL
    segments: Sequence[str] = ()
    restorable: Restorable | None = None


type ReadReferences = Callable[[str, RegisterValue, int], Awaitable[References]]
"""Returns the references of a register, given its name, its value and the generation.

It may also expire old data in the register, unless the generation is 0, which means a dry run. It
raises StorageError if the references cannot be determined.
"""


class Incomplete(Exception):
    """The mark phase could not read or report some metadata, so no blob may be deleted."""


class _Report(msgspec.Struct):
    """The blob references that garbage collection has found, but not yet sent.

    They are grouped by the node that will receive them.
    """

    generation: int
    participants: dict[NodeId, None]
    dry_run: bool
    now: bool
    ids: dict[NodeId, list[bytes]] = msgspec.field(default_factory=dict)
    requested: dict[NodeId, list[tuple[bytes, int]]] = msgspec.field(default_factory=dict)
    owners: dict[str, None] = msgspec.field(default_factory=dict)
    registers: int = 0
    references: int = 0
    restorable: tuple[Restorable, ...] = ()
    in_use: dict[str, list[bytes]] = msgspec.field(default_factory=dict)
    in_use_count: int = 0


class Marker:
    """Runs the mark phase of garbage collection for a share of the cluster's metadata.

    It reads tags and job records, and tells the storage nodes which blobs are in use.

    Args:
        list_readers: Returns the jobs that this node coordinates, with the URLs of their inputs.
    """

    def __init__(
        self,
        context: StorageContext,
        router: Router,
        references: ReadReferences,
        list_readers: Callable[[], Iterable[tuple[str, Iterable[str]]]],
    ) -> None:
        self._list_readers = list_readers
        self._context = context
        self._router = router
        self._references = references
        context.epochs.serve(MARK, self._mark)

    async def _mark(self, _peer: NodeId, request: MarkPartitions) -> Marked:
        since = self._context.layouts.layout.since
        for _ in range(TRIES_MAX):
            try:
                return await self._mark_all(request)
            except StaleEpoch:
                if self._context.layouts.layout.since != since:
                    break
            except (Incomplete, StorageError, BadMessage, OSError) as error:
                logger.info(f"event=marking_failed generation={request.generation} {error=}")
                return Marked(failed=str(error) or type(error).__name__)
        return Marked(failed="the storage layout is changing")

    async def _mark_all(self, request: MarkPartitions) -> Marked:
        report = _Report(
            generation=request.generation,
            participants=dict.fromkeys(request.participants),
            dry_run=request.dry_run,
            now=request.now,
        )
        if not request.partitions:
            for job, urls in self._list_readers():
                async for url in in_steps(urls):
                    await self._add_in_use(f"job {job}", ids_in([url]), report)
        registers = await self._list_registers(request.partitions, now=request.now)
        for start in range(0, len(registers), PEEKS_AT_A_TIME):
            await self._read_registers(dict(registers[start : start + PEEKS_AT_A_TIME]), report)
        for participant in report.participants:
            last_marks = Marks(
                generation=report.generation,
                ids=tuple(report.ids.pop(participant, ())),
                owners=tuple(report.owners),
                partitions=request.partitions,
                requested=tuple(report.requested.pop(participant, ())),
                in_use=report.in_use,
            )
            await self._send(participant, last_marks)
        return Marked(
            registers=report.registers, references=report.references, restorable=report.restorable
        )

    async def _list_registers(
        self, partitions: Sequence[int], *, now: bool
    ) -> list[tuple[str, QuorumSets]]:
        """Return the name of each metadata record in `partitions`, and the nodes storing it."""
        quorum_sets = {
            partition: self._context.layouts.quorum_sets(partition) for partition in partitions
        }
        acceptors = functools.cache(quorum.list_acceptors)
        responses = await fetch_register_names(
            self._context.epochs,
            {partition: acceptors(sets) for partition, sets in quorum_sets.items()},
            self._context.config.call_timeout_s,
        )
        _check_responses(responses, needs_all=now)
        listings = {node: names for node, names in responses.items() if isinstance(names, list)}
        # A minority might never have heard of a tag, whose blobs would then appear unreferenced.
        distinct_sets = dict.fromkeys(quorum_sets.values())
        if not all(quorum.is_reached(listings, sets) for sets in distinct_sets):
            raise Incomplete(
                f"too few replicas respond for the storage partitions starting at {partitions[0]}"
            )
        names = dict.fromkeys(name for names in listings.values() for name in names)
        found = ((name, quorum_sets.get(partition_of_name(name))) for name in names)
        return [(name, sets) for name, sets in found if sets is not None]

    async def _read_registers(self, quorum_sets: Mapping[str, QuorumSets], report: _Report) -> None:
        """Read a batch of metadata records, and add the blobs that they reference to `report`.

        This takes one call to each node.
        """
        names_by_node = group_pairs(
            (node, name)
            for name, sets in quorum_sets.items()
            for node in quorum.list_acceptors(sets)
        )
        timeout_s = self._context.config.call_timeout_s
        responses = await ask_all(
            list(names_by_node),
            lambda node: fetch_rows(self._context.epochs, node, names_by_node[node], timeout_s),
        )
        _check_responses(responses, needs_all=report.now)
        succeeded = {node: items for node, items in responses.items() if isinstance(items, dict)}
        for name, sets in quorum_sets.items():
            rows = {node: items[name] for node, items in succeeded.items() if name in items}
            chosen = quorum.find_chosen(rows, sets)
            if chosen is None:
                # The replicas disagree, and any one of them may lack the newest references.
                value = await self._router.read(name)
            else:
                value = decode(chosen.value, RegisterValue) if chosen.value else RegisterValue()
            generation = 0 if report.dry_run else report.generation
            references = await self._references(name, value, generation)
            await self._add_references(references, report)
            if report.now:
                user = f"tag {name.removeprefix(PREFIX)}"
                await self._add_in_use(user, references.blobs, report)
                if chosen is None and (newest := quorum.find_newest(rows).value):
                    # An interrupted write that only a minority has accepted may still take effect.
                    pending = await self._references(name, decode(newest, RegisterValue), 0)
                    await self._add_in_use(user, pending.blobs, report)

    async def _add_in_use(self, user: str, blobs: Sequence[str], report: _Report) -> None:
        """Tell all participants, in batches, that the tag or job `user` needs `blobs`."""
        for blob in blobs:
            report.in_use.setdefault(user, []).append(digest_of(blob))
            report.in_use_count += 1
            if report.in_use_count >= IDS_MAX or len(report.in_use) >= USERS_MAX:
                for participant in report.participants:
                    await self._send(participant, Marks(report.generation, in_use=report.in_use))
                report.in_use = {}
                report.in_use_count = 0

    async def _add_references(self, references: References, report: _Report) -> None:
        report.registers += 1
        if references.restorable is not None:
            report.restorable = select_largest([*report.restorable, references.restorable])
        report.references += len(references.blobs)
        report.owners.update(dict.fromkeys(references.owners))
        await self._add_blobs(references.blobs, references.replicas, report)
        if references.replicas != USUAL:  # segments get at least the layout's number of copies
            await self._add_blobs(references.segments, USUAL, report)

    async def _add_blobs(self, blobs: Sequence[str], replicas: int, report: _Report) -> None:
        """Report referenced blobs to the nodes that store them, in batches.

        The IDs are queued in `report`, and each batch is sent when it is full.
        """
        async for blob in in_steps(blobs):
            digest = digest_of(blob)
            for replica in self._context.layouts.replica_set(partition_of_key(digest)):
                if replica not in report.participants:
                    continue
                if replicas != USUAL:
                    requested = report.requested.setdefault(replica, [])
                    requested.append((digest, replicas))
                    if len(requested) >= IDS_MAX:
                        del report.requested[replica]
                        marks = Marks(report.generation, requested=tuple(requested))
                        await self._send(replica, marks)
                    continue
                ids = report.ids.setdefault(replica, [])
                ids.append(digest)
                if len(ids) >= IDS_MAX:
                    del report.ids[replica]
                    await self._send(replica, Marks(report.generation, ids=tuple(ids)))

    async def _send(self, participant: NodeId, marks: Marks) -> None:
        timeout_s = self._context.config.call_timeout_s
        ack = await self._context.epochs.call(participant, MARKS, marks, timeout_s=timeout_s)
        if ack.refused:
            raise Incomplete(f"{participant}: {ack.refused}")


def _check_responses(responses: Mapping[NodeId, object], *, needs_all: bool) -> None:
    for node, response in responses.items():
        if isinstance(response, StaleEpoch):
            raise response
        if needs_all and isinstance(response, Exception):
            raise Incomplete(f"{node} does not respond")
