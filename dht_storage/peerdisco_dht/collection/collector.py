"""Running a garbage collection: one generation over the whole cluster, from any node.

A register assigns the generation numbers and remembers whether an operator has put collections on
hold. The collector opens the generation on every storage node, lets all partitions be marked (by
their replicas, or by one node while there are few registers), and then lets every node sweep its
own copies. Any failure ends the generation early: it marks nothing for deletion, or less than it
could. The first live node of the layout starts one when it is due.

Releases before 0.6.0 do not mark the earlier versions of tags. So a collector chooses other nodes
as markers, and these refuse a collector of such a release while any version needs a blob. Apart
from that, safety does not depend on the collector: see `participant.py` and `rules.py`.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.calls import NOTHING, A, Method, Nothing, Q
from peerdisco_dht.collection.marker import MARK
from peerdisco_dht.collection.messages import (
    Begin,
    CollectionProgress,
    CollectionResult,
    CollectionState,
    MarkPartitions,
    Sweep,
    Swept,
)
from peerdisco_dht.collection.participant import BEGIN, SAMPLE_MAX, SWEEP
from peerdisco_dht.collection.rules import TRASH_S_LOW
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Conflict, StorageError, Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers.listing import list_names
from peerdisco_dht.registers.messages import NamesRequest
from peerdisco_dht.registers.registers import Registers

logger = logging.getLogger(__name__)

REGISTER = "ddfs/collection"
STATUS = Method("dht/collection/status", Nothing, CollectionProgress)
PARTITIONS_AT_A_TIME = 128
"""Partitions that a node reads in one step; the number doubles while they hold few registers."""
PARTITIONS_AT_A_TIME_MAX = 1024
FEW_REGISTERS = 1000
REGISTERS_OF_ONE = 100
"""Up to this number, one node reads all registers in one step."""
CHANGES_MAX = 20
"""Maximum number of conflicts on the register before a change fails."""
DUE_CHECKS_PER_INTERVAL = 6
DUE_CHECK_MAX_S = 600.0
RETRY_S_MIN = 60.0
"""The pause before a failed collection is retried; it doubles, up to the usual interval."""


class Aborted(Exception):
    """A collection ended early; nothing was wrongly marked for deletion."""


class Collector:
    """Starts, watches and holds garbage collections.

    Args:
        objection: Returns why nodes that know no versions of tags must not mark; empty if they may.
    """

    def __init__(
        self,
        context: StorageContext,
        registers: Registers,
        is_low: Callable[[], Awaitable[bool]],
        objection: Callable[[], Awaitable[str]],
    ) -> None:
        self._objection = objection
        self._stands_in = False
        """Whether this node has refused a collector, and so has to start the collection itself."""
        self._context = context
        self._registers = registers
        self._is_low = is_low
        self._progress = CollectionProgress()
        self._running = False
        self._began = -math.inf
        """The wall time at which the newest collection known to this node began."""
        context.epochs.serve(STATUS, self._serve_status)

    async def run(self) -> None:
        """Start collections when due, if this is the layout's first live node, until cancelled."""
        interval_s = self._context.config.collection_interval_s
        usual_s = min(DUE_CHECK_MAX_S, interval_s / DUE_CHECKS_PER_INTERVAL)
        retries = Backoff(min(RETRY_S_MIN, usual_s), interval_s)
        pause_s = usual_s
        while True:
            await asyncio.sleep(pause_s)
            pause_s = usual_s
            if self.is_first() or self._stands_in:
                try:
                    if not await self._due():
                        self._stands_in = False
                        continue
                    if (await self.collect()).failed:
                        pause_s = retries.next()
                    else:
                        retries.reset()
                except (Unavailable, Conflict) as error:
                    logger.info(f"event=collection_delayed {error=}")

    async def object_to_earlier_release(self) -> str:
        """Return why this node refuses a collector that knows no versions; empty if it does not."""
        reason = await self._objection()
        self._stands_in = bool(reason)
        return reason

    async def start(self, *, dry_run: bool = False) -> None:
        """Start a collection in the background.

        Raises Conflict when one runs here or an operator holds them, Unavailable without a quorum.
        """
        generation = await self._claim(dry_run=dry_run)
        self._context.background.start(self._run(generation, dry_run=dry_run))

    async def collect(self, *, dry_run: bool = False) -> CollectionProgress:
        """Run a collection and return its outcome; raises Conflict or Unavailable if it cannot."""
        await self._run(await self._claim(dry_run=dry_run), dry_run=dry_run)
        return self._progress

    async def hold(self, *, held: bool) -> CollectionState:
        """Forbid collections, or allow them again. A running one stops before its next step."""
        return await self._change(lambda state: msgspec.structs.replace(state, held=held))

    async def state(self) -> CollectionState:
        """Read the agreed state of collections from its register."""
        versioned = await self._registers.read(REGISTER)
        return (
            decode(versioned.value, CollectionState) if versioned is not None else CollectionState()
        )

    async def progress(self) -> CollectionProgress:
        """Progress of the newest collection, wherever it runs; empty when it is unknown."""
        collector = (await self.state()).collector
        if collector in ("", self._context.me):
            return self._progress
        try:
            timeout_s = self._context.config.call_timeout_s
            return await self._context.epochs.call(collector, STATUS, NOTHING, timeout_s=timeout_s)
        except (OSError, StaleEpoch, BadMessage):
            return CollectionProgress(failed=f"its collector {collector} does not respond")

    async def _serve_status(self, _peer: NodeId, _request: Nothing) -> CollectionProgress:
        return self._progress

    # -- scheduling

    def is_first(self) -> bool:
        """Whether this is the first live node of the layout, which starts collections."""
        alive = dict.fromkeys(self._context.members.alive())
        nodes = [node.id for node in self._context.layouts.layout.nodes if node.id in alive]
        return nodes[:1] == [self._context.me]

    async def _due(self) -> bool:
        """Whether the newest collection failed, or began long enough ago.

        The first collection waits for a whole interval too. The interval is shorter while a node is
        low on space.
        """
        interval_s = self._context.config.collection_interval_s
        if self._has_elapsed(self._began, TRASH_S_LOW) and await self._is_low():
            interval_s = min(interval_s, TRASH_S_LOW)
        if not self._has_elapsed(self._began, interval_s):
            # No need to read the register: a newer collection would only postpone the next.
            return False
        state = await self.state()
        if not state.began:
            now = self._context.wall_time()
            await self._change(lambda state: msgspec.structs.replace(state, began=now))
            return False
        if self._has_failed(state):
            return not state.held
        self._began = state.began
        return not state.held and self._has_elapsed(state.began, interval_s)

    def _has_failed(self, state: CollectionState) -> bool:
        """Whether the newest collection failed, or can no longer finish."""
        if state.last is not None and state.last.finished >= state.began:
            return bool(state.last.failed)
        if not state.collector or state.dry_run or self._running:
            return False
        return (
            state.collector == self._context.me
            or state.collector not in self._context.members.alive()
        )

    def _has_elapsed(self, began: float, interval_s: float) -> bool:
        """Whether the wall clock is at least `interval_s` away from `began`.

        A time that far in the future comes from a wrong clock, and must not be waited for; one that
        is slightly ahead comes from clock skew.
        """
        return abs(self._context.wall_time() - began) >= interval_s

    async def _claim(self, *, dry_run: bool) -> int:
        """Reserve a new generation number in the register, and return it."""
        if self._running:
            raise Conflict("garbage collection is already running on this node")
        self._running = True

        def claimed(state: CollectionState) -> CollectionState:
            if state.held:
                raise Conflict("garbage collection is on hold")
            return msgspec.structs.replace(
                state,
                generation=state.generation + 1,
                began=state.began if dry_run else self._context.wall_time(),
                collector=self._context.me,
                dry_run=dry_run,
            )

        try:
            return (await self._change(claimed)).generation
        except BaseException:
            self._running = False
            raise

    async def _change(
        self, change: Callable[[CollectionState], CollectionState]
    ) -> CollectionState:
        for _ in range(CHANGES_MAX):
            versioned = await self._registers.read(REGISTER)
            state = change(
                decode(versioned.value, CollectionState)
                if versioned is not None
                else CollectionState()
            )
            version = versioned.version if versioned is not None else 0
            if await self._registers.compare_and_set(REGISTER, version, encode(state)):
                return state
        raise Unavailable("too many concurrent changes of the garbage collection's state; retry")

    # -- running

    async def _run(self, generation: int, *, dry_run: bool) -> None:
        self._progress = CollectionProgress(generation, "begin", dry_run)
        try:
            participants, markers = await self._begin(generation)
            await self._mark(generation, participants, markers, dry_run=dry_run)
            await self._sweep(generation, participants, dry_run=dry_run)
        except (Aborted, StorageError) as error:
            self._note(failed=str(error))
        finally:
            self._running = False
            self._note(phase="done")
        progress = self._progress
        logger.info(
            f"event=collection_ended generation={generation} {dry_run=} "
            f"counts={progress.counts} failed={progress.failed!r}"
        )
        if not dry_run:
            result = CollectionResult(
                generation, self._context.wall_time(), progress.counts, progress.failed
            )
            try:
                await self._change(lambda state: msgspec.structs.replace(state, last=result))
            except Unavailable as error:
                logger.info(f"event=collection_unrecorded {error=}")

    async def _begin(self, generation: int) -> tuple[tuple[NodeId, ...], Sequence[NodeId]]:
        """Open the generation on every live storage node; return the participants and markers."""
        if self._context.layouts.layout.previous:
            raise Aborted(
                "the storage layout is changing; garbage collection starts when this is complete"
            )
        nodes = [candidate.id for candidate in self._context.layouts.layout.placement.candidates()]
        alive = dict.fromkeys(self._context.members.alive())
        asked = [node for node in nodes if node in alive]
        began, markers = [], []
        request = Begin(generation, knows_versions=True)
        responses = await ask_all(asked, lambda node: self._call(node, BEGIN, request))
        for node, response in responses.items():
            if isinstance(response, Exception):
                logger.info(f"event=collection_without node={node} reason={response!r}")
                continue
            if response.refused:
                raise Aborted(f"{node}: {response.refused}")
            began.append(node)
            if response.knows_versions:
                markers.append(node)
        if not began:
            raise Aborted("no node takes part in the garbage collection")
        if not markers and (reason := await self._objection()):
            raise Aborted(reason)
        self._note(phase="mark", participants=len(began))
        return tuple(began), markers or began

    async def _mark(
        self,
        generation: int,
        participants: tuple[NodeId, ...],
        markers: Sequence[NodeId],
        *,
        dry_run: bool,
    ) -> None:
        """Let all partitions report what their registers name."""
        work = self._divide(participants, markers)
        first_size = PARTITIONS_AT_A_TIME
        if await self._has_few_registers():
            # Each marker asks all replicas and reports to all participants, so use only one.
            marker = self._context.me if self._context.me in markers else markers[0]
            work, first_size = {marker: list(range(PARTITIONS))}, PARTITIONS
        await self._check(generation)

        async def drive(marker: NodeId) -> str:
            left, size = work[marker], first_size
            while left:
                if left is not work[marker] and (reason := await self._abort_reason(generation)):
                    return reason
                some, left = tuple(left[:size]), left[size:]
                request = MarkPartitions(generation, some, participants, dry_run)
                marked = await self._call(marker, MARK, request)
                if marked.failed:
                    return f"{marker}: {marked.failed}"
                progress = self._progress
                self._note(
                    partitions=progress.partitions + len(some),
                    registers=progress.registers + marked.registers,
                    references=progress.references + marked.references,
                )
                is_quick = marked.registers < FEW_REGISTERS
                size = min(2 * size, PARTITIONS_AT_A_TIME_MAX) if is_quick else PARTITIONS_AT_A_TIME
            return ""

        _abort_on_failure(await ask_all(list(work), drive))

    def _divide(
        self, participants: Sequence[NodeId], markers: Sequence[NodeId]
    ) -> dict[NodeId, list[int]]:
        """Assign each partition to a marker, if possible to the first among its replicas."""
        alike: dict[tuple[NodeId, ...], list[int]] = {}
        for partition in range(PARTITIONS):
            alike.setdefault(self._context.layouts.register_set(partition), []).append(partition)
        work: dict[NodeId, list[int]] = {}
        # Keeps partitions with equal replicas together.
        for replica_set in sorted(alike, key=sorted):
            if not any(node in participants for node in replica_set):
                raise Aborted(f"no replica of partition {alike[replica_set][0]} takes part")
            marker = next((node for node in replica_set if node in markers), markers[0])
            work.setdefault(marker, []).extend(alike[replica_set])
        return work

    async def _has_few_registers(self) -> bool:
        """Whether there are so few registers that dividing them costs more than reading them."""
        request = NamesRequest("", "", REGISTERS_OF_ONE)
        page = await list_names(
            self._context.epochs, self._context.layouts, self._context.config, request
        )
        return page.next is None

    async def _call(self, node: NodeId, method: Method[Q, A], request: Q) -> A:
        timeout_s = self._context.config.mark_timeout_s
        return await self._context.epochs.call(node, method, request, timeout_s=timeout_s)

    async def _sweep(
        self, generation: int, participants: Sequence[NodeId], *, dry_run: bool
    ) -> None:
        """Let every participant judge its copies, page by page."""
        self._note(phase="sweep")
        await self._check(generation)

        async def drive(node: NodeId) -> str:
            after = ""
            while True:
                if after and (reason := await self._abort_reason(generation)):
                    return reason
                swept = await self._call(node, SWEEP, Sweep(generation, after, dry_run))
                self._add(swept)
                if swept.refused:
                    return f"{node}: {swept.refused}"
                if not swept.after:
                    self._note(nodes=self._progress.nodes + 1)
                    return ""
                after = swept.after

        _abort_on_failure(await ask_all(participants, drive))

    async def _check(self, generation: int) -> None:
        """Raise Aborted if the collection must stop; checked once for all nodes of a phase."""
        if reason := await self._abort_reason(generation):
            raise Aborted(reason)

    async def _abort_reason(self, generation: int) -> str:
        """Why to abort: an operator's hold, or a newer generation; empty to continue."""
        try:
            state = await self.state()
        except StorageError as error:
            return f"cannot tell whether garbage collection is on hold: {error}"
        if state.held:
            return "an operator has put garbage collection on hold"
        newer = state.generation != generation
        return f"superseded by generation {state.generation}" if newer else ""

    def _add(self, swept: Swept) -> None:
        counts = dict(self._progress.counts)
        for verdict, (copies, size) in swept.counts.items():
            known = counts.get(verdict, (0, 0))
            counts[verdict] = (known[0] + copies, known[1] + size)
        sample = (*self._progress.sample, *swept.sample)[:SAMPLE_MAX]
        self._note(counts=counts, sample=sample)

    def _note(self, **changes: object) -> None:
        self._progress = msgspec.structs.replace(self._progress, **changes)


def _abort_on_failure(outcomes: dict[NodeId, str | Exception]) -> None:
    for node, outcome in outcomes.items():
        if outcome:
            raise Aborted(outcome if isinstance(outcome, str) else f"{node}: {outcome!r}")


__all__ = ["Collector", "CollectionProgress", "CollectionState"]
