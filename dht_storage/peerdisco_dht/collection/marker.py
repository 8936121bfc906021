"""The mark phase: reads registers and reports the blobs that they name.

For each assigned partition a node asks a majority of the replicas which registers there are, reads
each of them linearizably (many in one call when their acceptors agree, as they mostly do), and
sends the ids of the blobs that it names to the replicas of these blobs. A partition counts as
reported to a participant only when that node has acknowledged all of it.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.blobs.identity import digest_of
from peerdisco_dht.blobs.replica_sets import USUAL
from peerdisco_dht.calls import Method, complete
from peerdisco_dht.collection.messages import IDS_MAX, Marked, MarkPartitions, Marks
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
from peerdisco_dht.registers.acceptors import ACCEPT
from peerdisco_dht.registers.handover import names_at_replicas
from peerdisco_dht.registers.messages import AcceptorRequests, AcceptorResponse, Peek, RegisterValue
from peerdisco_dht.registers.router import Router

logger = logging.getLogger(__name__)

MARK = Method("dht/collection/mark", MarkPartitions, Marked)
PEEKS_AT_A_TIME = 64
TRIES_MAX = 3
"""Maximum number of tries when the layout's epoch changes, but not its placement."""


@dataclass(frozen=True, slots=True)
class References:
    """What a register names.

    Attributes:
        owners: Owners that this register keeps alive.
        replicas: How many copies of the blobs it wants; 0 for the layout's number.
        segments: The blobs that are part of the register itself. They cannot be recreated, so they
            get at least the layout's number of copies.
    """

    blobs: Sequence[str] = ()
    owners: Sequence[str] = ()
    replicas: int = USUAL
    segments: Sequence[str] = ()


ReadReferences = Callable[[str, RegisterValue, int], Awaitable[References]]
"""What a register of this name and value names, for a generation that may change it (0: a dry run);
raises StorageError when that is unknown."""


class Incomplete(Exception):
    """Something could not be read or reported, so its partition must not count as marked."""


@dataclass(slots=True)
class _Report:
    """The marks that were read and are still to be sent, by participant."""

    generation: int
    participants: dict[NodeId, None]
    dry_run: bool
    ids: dict[NodeId, list[bytes]] = field(default_factory=dict)
    requested: dict[NodeId, list[tuple[bytes, int]]] = field(default_factory=dict)
    owners: dict[str, None] = field(default_factory=dict)
    registers: int = 0
    references: int = 0


class Marker:
    """Reads registers for collections that other nodes run."""

    def __init__(self, context: StorageContext, router: Router, references: ReadReferences) -> None:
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
        participants = dict.fromkeys(request.participants)
        report = _Report(request.generation, participants, request.dry_run)
        names = await self._names(request.partitions)
        for start in range(0, len(names), PEEKS_AT_A_TIME):
            await self._read(dict(names[start : start + PEEKS_AT_A_TIME]), report)
        for participant in report.participants:
            ids = tuple(report.ids.pop(participant, ()))
            requested = tuple(report.requested.pop(participant, ()))
            owners = tuple(report.owners)
            marks = Marks(report.generation, ids, owners, request.partitions, requested)
            await self._send(participant, marks)
        return Marked(report.registers, report.references)

    async def _names(self, partitions: Sequence[int]) -> list[tuple[str, QuorumSets]]:
        """List all registers of these partitions, each with its replica sets."""
        quorum_sets = {
            partition: self._context.layouts.quorum_sets(partition) for partition in partitions
        }
        acceptors = functools.cache(quorum.acceptors)
        responses = await names_at_replicas(
            self._context.epochs,
            {partition: acceptors(sets) for partition, sets in quorum_sets.items()},
            self._context.config.call_timeout_s,
        )
        _raise_stale(responses)
        named = {node: names for node, names in responses.items() if isinstance(names, list)}
        if not all(quorum.reached(named, sets) for sets in dict.fromkeys(quorum_sets.values())):
            raise Incomplete(f"too few replicas of partition {partitions[0]} and later respond")
        names = dict.fromkeys(name for names in named.values() for name in names)
        found = ((name, quorum_sets.get(partition_of_name(name))) for name in names)
        return [(name, sets) for name, sets in found if sets is not None]

    async def _read(self, quorum_sets: Mapping[str, QuorumSets], report: _Report) -> None:
        """Read some registers and note what they name; each node is asked once for all it has."""
        asks: dict[NodeId, list[str]] = {}
        for name, sets in quorum_sets.items():
            for node in quorum.acceptors(sets):
                asks.setdefault(node, []).append(name)

        async def peek(node: NodeId) -> dict[str, AcceptorResponse]:
            names = asks[node]
            peeks = AcceptorRequests(tuple(Peek(name) for name in names))
            timeout_s = self._context.config.call_timeout_s
            held = await self._context.epochs.call(node, ACCEPT, peeks, timeout_s=timeout_s)
            return dict(zip(names, complete(node, held.items, names), strict=True))

        responses = await ask_all(list(asks), peek)
        _raise_stale(responses)
        succeeded = {node: items for node, items in responses.items() if isinstance(items, dict)}
        for name, sets in quorum_sets.items():
            held = {node: items[name] for node, items in succeeded.items() if name in items}
            settled = quorum.settled(held, sets)
            if settled is None:
                value = await self._router.read(name)
            else:
                value = decode(settled.value, RegisterValue) if settled.value else RegisterValue()
            generation = 0 if report.dry_run else report.generation
            await self._note(await self._references(name, value, generation), report)

    async def _note(self, references: References, report: _Report) -> None:
        report.registers += 1
        report.references += len(references.blobs)
        report.owners.update(dict.fromkeys(references.owners))
        await self._note_blobs(references.blobs, references.replicas, report)
        if references.replicas != USUAL:  # segments get at least the layout's number of copies
            await self._note_blobs(references.segments, USUAL, report)

    async def _note_blobs(self, blobs: Sequence[str], replicas: int, report: _Report) -> None:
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
                    await self._send(replica, Marks(report.generation, tuple(ids)))

    async def _send(self, participant: NodeId, marks: Marks) -> None:
        timeout_s = self._context.config.call_timeout_s
        ack = await self._context.epochs.call(participant, MARKS, marks, timeout_s=timeout_s)
        if ack.refused:
            raise Incomplete(f"{participant}: {ack.refused}")


def _raise_stale(responses: Mapping[NodeId, object]) -> None:
    for response in responses.values():
        if isinstance(response, StaleEpoch):
            raise response
