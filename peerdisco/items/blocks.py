"""Blocks of items, and the pack of a job over them.

A block has groups of items, and the table of the parcels that these refer to. An item is a tuple of
arguments if these are numbers and short texts: a group pickles thousands of them at once. Any other
is pickled as soon as it is read, so that it fails alone and nothing can change it later: a
bytearray has small arguments of plain data, and bytes have (function, arguments, keywords). A task
unpickles only the groups of its batch. A block of a resumed map may have a `Plan` instead.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any, NamedTuple

import zstandard

from peerdisco import jobpack
from peerdisco.items.iterables import runs_code
from peerdisco.items.kinds import SCALARS, SHARED_BYTES_MIN, PlainPickler
from peerdisco.items.parcels import BLOB_BYTES_MIN, Parcel, Part, Reference, Table, with_needs
from peerdisco.items.sharing import Pinned, Sharer
from peerdisco.messages import BLOCK_LOGGED_BYTES_MAX, Block, Grouping, Need, StageSpec
from peerdisco.program.libraries import Imports, merged
from peerdisco.program.pickling import CLIENT_HINT, Unpicklable, culprit_in
from peerdisco.spec.call_limits import CallLimits
from peerdisco.spec.job_options import Destination, sent_to
from peerdisco.spec.limits import OverLimit
from peerdisco.spec.wire_versions import Feature

STAGES = (StageSpec("map", Grouping.SPLIT),)


GROUP_ITEMS_MAX = 2048
GROUP_BYTES_MAX = 64 << 10
BLOCK_BYTES_MAX = 2 << 20
"""A block's uncompressed size. Its last group may exceed it; its first item's parcels are extra."""

BLOCK_BLOBS_MAX = 64
BLOCK_BLOB_BYTES_MAX = 32 << 20
"""The most blob bytes of a block beyond its first item's: a node fetches all for any batch."""

LOGGED_BYTES_MAX = 1 << 20
"""The most bytes of a submission's blocks in the log; further blocks are blobs, however small."""

ITEMS_MAX = 50_000_000
BLOBS_MAX = 20_000
"""The most blobs of one map. The job's spec lists each once per block that needs it."""

PLAIN_PAUSE_MAX = 256
"""The most items that skip the fast pickler for plain data after it has failed repeatedly."""

NAMED_BYTES_MAX = 16 << 10
"""How much of the first block's parcels is repeated in the pack."""

RUN = -1
"""In a `Plan`, marks an item that must run, since it has no earlier value."""

_NUMPY_SCALAR = b"core.multiarray\x94\x8c\x06scalar"
"""Bytes that occur in the pickle of a group that has numbers of numpy."""

Function = Callable[..., Any]
Entry = tuple[Any, ...] | bytearray | bytes
Store = Callable[[Sequence[Part]], str]
"""Stores bytes, which are valid only until it returns, as a blob, and returns its URL."""


class ItemSetup(NamedTuple):
    """What all items of a job share; the pack has it as a plain tuple under the name `items`.

    Attributes:
        function: The function of a map; None for the calls of an Executor.
        preparation: The pickled (initializer, arguments), which a process calls first.
        table: The parcels of the function and the preparation. Each block lists their blobs too.
        retries: How often an item is retried; None if the job's options do not say.
        named: Pickles in which nodes look for the names of libraries to preload.
    """

    function: Reference | None
    preparation: Reference | None
    table: Table
    retries: int | None
    named: bytes


class Call(NamedTuple):
    """A call of an Executor, as it was at `submit`.

    Attributes:
        preparation: The initializer with its arguments, which the call's process runs first.
        function: The display name of the function.
        generation: Calls from before and after a function was redefined get different processes.
    """

    data: bytes
    parcels: Sequence[Parcel]
    preparation: Pinned | None
    generation: int
    function: str = ""


class CallMaker:
    """Pickles the calls of one Executor, for all its jobs; in one thread at a time."""

    def __init__(
        self,
        sharer: Sharer,
        values: Mapping[str, Any],
        initializer: Function | None = None,
        arguments: Sequence[Any] = (),
    ) -> None:
        self.sharer = sharer
        self._prepare = partial(_preparation, sharer, values, initializer, tuple(arguments))
        self._last = Call(b"", (), None, -1)
        """The last call, kept so that its parcels are not copied again for the next one."""

    def pickled(
        self,
        function: Function | Pinned,
        arguments: tuple[Any, ...],
        keywords: Mapping[str, Any],
        name: str = "",
    ) -> Call:
        """Pickle a call. Raises Unpicklable for the initializer, else what pickling raises."""
        try:
            data, parcels = self.sharer.pickled(function, arguments, keywords)
        except Exception as error:
            culprit = culprit_in(
                function.packed.value if isinstance(function, Pinned) else function
            )
            error.add_note(f"The call cannot be sent to the nodes{culprit}.")
            raise
        preparation = self._last.preparation
        if self._last.generation != self.sharer.by_value.redefinitions:
            # Keep the old preparation unless its code changed: a new one would undo later changes.
            new = self._prepare()
            if not (preparation and new and new.packed.codes == preparation.packed.codes):
                preparation = new
        self._last = Call(data, parcels, preparation, self.sharer.by_value.redefinitions, name)
        return self._last


class Plan(NamedTuple):
    """Items of which some take over the values of an earlier map; see `resumption.py`.

    Attributes:
        source: The URL of the block that has these items, after its first `skip`.
        results: The URL and the size of each blob of earlier results.
        places: For each item `RUN`, or where its value is `located`.
    """

    source: str
    skip: int
    results: list[tuple[str, int]]
    places: list[int]


def located(place: int) -> tuple[int, int]:
    """Split a `Plan`'s place into the number of a result blob and a position in that blob."""
    return divmod(place, jobpack.BLOCK_ITEMS_MAX)


class BlockContent(NamedTuple):
    """What is in a block: its parcels, and each group's number of items and pickle."""

    table: Table
    groups: list[tuple[int, bytes]]
    plan: Plan | None = None

    @classmethod
    def of(cls, data: bytes, loads: Callable[[bytes], Any] = pickle.loads) -> BlockContent:
        """Decode a block with `loads`. Raises ZstdError if its bytes are damaged."""
        table, groups, *plan = loads(zstandard.decompress(data))
        return cls(table, groups, Plan(*plan) if plan else None)

    def encoded(self) -> bytes:
        compressor = zstandard.ZstdCompressor(1, write_checksum=True)
        return compressor.compress(pickle.dumps((self.table, self.groups, *(self.plan or ())), 5))

    def entries(self, skip: int, count: int) -> Iterator[Entry]:
        """The `count` items after the first `skip`."""
        first = 0
        while skip >= self.groups[first][0]:
            skip, first = skip - self.groups[first][0], first + 1
        loaded = (pickle.loads(data) for _, data in self.groups[first:])  # noqa: S301 - as above
        return islice(chain.from_iterable(loaded), skip, skip + count)


class BlockMaker:
    """Pickles the items of one job: those of a map once, or calls again and again.

    Args:
        store: Gets each block and parcel that becomes a blob, once.
        values: The job's checked options.

    Attributes:
        count: The number of items taken so far.
    """

    def __init__(
        self, store: Store, values: Mapping[str, Any], sharer: Sharer | None = None
    ) -> None:
        self._store = store
        self.values = values
        self.sharer = sharer or Sharer()
        self._stored: dict[bytes, str] = {}
        self._function: Reference | None = None
        self._preparation: Reference | None = None
        self._common: Table = {}
        self._named = b""
        self._pinned_imports: Imports = {}
        self._other_imports: Imports = {}
        self._plain: _PlainItems | None = None
        self._begin()
        self.count = 0

    def _begin(self) -> None:
        self._blocks: list[Block] = []
        self._blobs = self._logged_bytes = 0
        self._begin_block()

    def _begin_block(self) -> None:
        self._table: Table = {}
        self._groups: list[tuple[int, bytes]] = []
        self._group: list[Entry] = []
        self._blob_sizes: list[int] = []
        self._block_bytes = self._group_bytes = 0

    @property
    def is_open(self) -> bool:
        """Whether the job is for the calls of an Executor."""
        return self._function is None

    def imports(self) -> Imports:
        """The modules needed by the function, the initializer and the items so far."""
        seen = merged(self.sharer.by_value.imports(), self._other_imports)
        of_items = {name: min(need, Need.ITEMS) for name, need in seen.items()}
        required = dict.fromkeys(self.values.get("required_modules", ()), Need.RUN)
        return merged(required, of_items, self._pinned_imports)

    def of_items(self, function: Function, items: Iterable[tuple[Any, ...]]) -> list[Block]:
        """Pickle a map's items into blocks. Raises Unpicklable, OverLimit, what `items` raises."""
        self._preparation = self._add_common(_preparation(self.sharer, self.values))
        pinned = _pinned(self.sharer, "function", function, function)
        self._function = self._add_common(pinned)
        if not pinned.packed.members:  # else items may have objects in common with it
            self._plain = _PlainItems()
        if runs_code(items):
            items = self._in_instants(items)
        left = iter(items)
        while self._take_group(pinned, left):
            if self.count > ITEMS_MAX or self._blobs > BLOBS_MAX:
                raise OverLimit(
                    f"a map takes at most {ITEMS_MAX:,} items and {BLOBS_MAX:,} blobs, of "
                    f"{BLOCK_BYTES_MAX >> 20} MiB or one large value each, and this one has more: "
                    "is its iterable endless? Else make several maps, or pass ranges or the names "
                    "of files as items"
                )
        return self._finish()

    def _in_instants(self, items: Iterable[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
        sharer = self.sharer
        sharer.next_instant()
        for item in items:
            yield item
            if sharer.is_used:
                sharer.next_instant()

    def of_calls(self, calls: Sequence[Call], alone: Container[int] = ()) -> list[Block]:
        """Put further calls, all of one generation, into blocks.

        The calls at the positions in `alone` get a block each, and so a task of their own.
        """
        self._preparation = self._preparation or self._add_common(calls[0].preparation)
        for position, call in enumerate(calls):
            if position in alone or position - 1 in alone:
                self._end_group()
                self._end_block()
            self._add(call.data, call.parcels)
            if len(self._group) >= GROUP_ITEMS_MAX or self._group_bytes >= GROUP_BYTES_MAX:
                self._end_group()
        return self._finish()

    def pack(
        self, name: str, blocks: Sequence[Block], limits: CallLimits | None = None, **fields: Any
    ) -> bytes:
        """The job pack, with further fields of its spec. Raises Unpicklable and BadPack."""
        values, is_open = self.values, self.is_open
        spec = jobpack.new_spec(
            name,
            STAGES if limits is None else (StageSpec("map", Grouping.SPLIT, calls=(limits,)),),
            values,
            blocks=tuple(blocks),
            is_open=is_open,
            wire=Feature.SNAPSHOTS.since,
            **fields,
        )
        options = sent_to(Destination.WORKER, values)
        options.pop("required_modules", None)  # they are in the preparation
        imports = self.imports()
        # Large values are not in the pack, so nodes would not see which libraries they need.
        needed = sorted(name for name, need in imports.items() if need >= Need.ITEMS)
        setup = self.setup._replace(named=pickle.dumps(needed, 5) + self._named)
        return jobpack.build(spec, {**options, "items": tuple(setup)}, imports=imports)

    @property
    def setup(self) -> ItemSetup:
        retries = self.values.get("retries")
        return ItemSetup(self._function, self._preparation, self._common, retries, self._named)

    def _add_common(self, pinned: Pinned | None) -> Reference | None:
        """Put a function's parcels into the table that all blocks have in common."""
        if pinned is None:
            return None
        self._common.update(
            (one.key, self._place(one)) for one in with_needs([pinned.packed.parcel])
        )
        self._pinned_imports = merged(self._pinned_imports, pinned.imports)
        return pinned.packed.reference

    def _take_group(self, function: Pinned, items: Iterator[tuple[Any, ...]]) -> bool:
        """Read items until a group is full; False if there were no more."""
        append, size, is_over = self._group.append, 0, False
        before, numbers = self.count, _number_types()
        for item in islice(items, GROUP_ITEMS_MAX):
            for one in item:
                if (kind := type(one)) in numbers:
                    continue
                if (kind is str or kind is bytes) and len(one) < SHARED_BYTES_MIN:
                    size += len(one)
                    continue
                self._add_item(function, item)
                append, is_over = self._group.append, self._group_bytes >= GROUP_BYTES_MAX
                break
            else:
                append(tuple(item))
            if is_over or size >= GROUP_BYTES_MAX:
                break
        self._end_group()
        return self.count > before

    def _add_item(self, function: Pinned, item: tuple[Any, ...]) -> None:
        if self._plain is not None and (plain := self._plain.pickled(item)):
            self._group.append(plain)
            self._group_bytes += len(plain)
            return
        try:
            data, parcels = self.sharer.pickled(function, item, None)
        except Exception as error:
            raise Unpicklable(
                f"item {self.count + len(self._group)} cannot be sent to the nodes: {error}. Pass "
                "what the function needs to open it there, such as a name"
            ) from error
        self._add(data, parcels)

    def _add(self, data: bytes, parcels: Sequence[Parcel]) -> None:
        if any(not (self._has(one) and one.is_copied) for one in parcels):
            needed = list(with_needs(parcels))
            self._add_parcels([one for one in needed if one.key not in self._common])
            for one in needed:  # also a duplicate must release the program's memory
                self._place(one)
        self._group.append(data)
        self._group_bytes += len(data)

    def _has(self, parcel: Parcel) -> bool:
        return parcel.key in self._table or parcel.key in self._common

    def _add_parcels(self, parcels: Sequence[Parcel]) -> None:
        """Put the next item's parcels into the table, of a new block if they do not fit."""
        new = {one.key: one.size for one in parcels if one.key not in self._table}
        sizes = [size for size in new.values() if size >= BLOB_BYTES_MIN]
        if sizes and (self._groups or self._group):
            self._blob_sizes += sizes
            if (
                len(self._blob_sizes) > BLOCK_BLOBS_MAX
                or sum(self._blob_sizes) > BLOCK_BLOB_BYTES_MAX
            ):
                self._end_group()
                self._end_block()
        for one in parcels:
            if one.key not in self._table:
                place = self._table[one.key] = self._place(one)
                if self._groups or self._group:  # else each block might have only one item
                    self._group_bytes += len(place)
                    self._block_bytes += len(place)

    def _place(self, parcel: Parcel) -> bytes | str:
        if parcel.size < BLOB_BYTES_MIN:
            return bytes(parcel.parts[0])
        if parcel.key not in self._stored:
            self._stored[parcel.key] = self._store(parcel.parts)
        if not parcel.is_copied:
            parcel.parts, parcel.is_copied = (), True
        return self._stored[parcel.key]

    def _end_group(self) -> None:
        if self._group:
            data = pickle.dumps(self._group, 5)
            if _NUMPY_SCALAR in data:
                self._other_imports["numpy"] = Need.ITEMS
            self._groups.append((len(self._group), data))
            self.count += len(self._group)
            self._block_bytes += len(data)
            self._group, self._group_bytes = [], 0
        if self._block_bytes >= BLOCK_BYTES_MAX:
            self._end_block()

    def _end_block(self) -> None:
        if not self._groups:
            return
        places = [*self._common.values(), *self._table.values()]
        if not self._blocks and not self._named:
            small = (one for one in self._table.values() if isinstance(one, bytes))
            self._named = b"".join(small)[:NAMED_BYTES_MAX]
        urls = tuple(dict.fromkeys(one for one in places if isinstance(one, str)))
        data = BlockContent(self._table, self._groups).encoded()
        count = sum(count for count, _ in self._groups)
        if len(data) < BLOCK_LOGGED_BYTES_MAX and self._logged_bytes < LOGGED_BYTES_MAX:
            self._logged_bytes += len(data)
            self._blocks.append(Block(count, data=data, values=urls))
        else:
            self._blocks.append(Block(count, self._store([data]), values=urls))
        self._blobs += 1 + len(urls)
        self._begin_block()

    def _finish(self) -> list[Block]:
        self._end_group()
        self._end_block()
        blocks = self._blocks
        self._begin()
        return blocks


class _PlainItems:
    """Pickles small lists, dictionaries and the like, without a Python call for each object."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._pause = self._skipped = 0
        self._pickler = PlainPickler(self)

    def pickled(self, item: object) -> bytearray | None:
        """The pickle of a small item of plain data; None for any other item."""
        if self._skipped < self._pause:
            self._skipped += 1
            return None
        try:
            self._pickler.dump(item)
        except Exception:
            self._pause, self._skipped = min(2 * self._pause + 1, PLAIN_PAUSE_MAX), 0
            self._pickler.memo = {}
            return None
        self._pickler.clear_memo()
        self._pause = 0
        return self._data

    def write(self, data: Any) -> None:
        """Keep a small pickle, which comes in one piece; refuse any large piece."""
        if memoryview(data).nbytes >= SHARED_BYTES_MIN:
            raise ValueError("items may share a part of it")
        self._data = bytearray(data)


def _preparation(
    sharer: Sharer,
    values: Mapping[str, Any],
    initializer: Function | None = None,
    arguments: tuple[Any, ...] = (),
) -> Pinned | None:
    modules = values.get("required_modules", ())
    if initializer is None and not modules:
        return None
    return _pinned(sharer, "initializer", initializer, (initializer, arguments), modules)


def _pinned(
    sharer: Sharer, what: str, function: object, value: object, modules: Sequence[str] | None = None
) -> Pinned:
    try:
        return sharer.pinned(value, modules)
    except Exception as error:
        raise Unpicklable(
            f"the {what} cannot be sent to the nodes{culprit_in(function)}: {error}. Open "
            "files, sockets, threads and connections cannot leave this machine: create them "
            f"inside the {what}. {CLIENT_HINT}"
        ) from error


def _number_types() -> frozenset[type]:
    """Python's number types, and those that iterating over an array of numpy gives."""
    if (numpy := sys.modules.get("numpy")) is None:
        return SCALARS
    kinds: list[Any] = list(numpy.sctypeDict.values())
    return SCALARS | {one for one in kinds if one is numpy.bool_ or numpy.number in one.__mro__}
