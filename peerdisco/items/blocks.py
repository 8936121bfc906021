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
from itertools import chain, islice, repeat
from typing import Any, NamedTuple

import zstandard

from peerdisco import jobpack
from peerdisco.items.parcels import BLOB_BYTES_MIN, Parcel, Part, Reference, Role, Table, with_needs
from peerdisco.items.sharing import SCALARS, SHARED_BYTES_MIN, Sharer
from peerdisco.job_options import Destination, sent_to
from peerdisco.limits import OverLimit
from peerdisco.messages import BLOCK_LOGGED_BYTES_MAX, Block, Grouping, Need, Stage
from peerdisco.program.libraries import Imports, merged
from peerdisco.program.pickling import Unpicklable, culprit_in

STAGES = (Stage("map", Grouping.SPLIT),)

GROUP_ITEMS_MAX = 2048
GROUP_BYTES_MAX = 64 << 10
BLOCK_BYTES_MAX = 2 << 20
"""Before compression. Its last group may exceed it, and its first item's parcels do not count."""

BLOCK_BLOBS_MAX = 64
BLOCK_BLOB_BYTES_MAX = 32 << 20
"""The blobs of a block, beyond those of its first item: a node fetches all for any batch of it."""

LOGGED_BYTES_MAX = 1 << 20
"""Of the blocks of one submission; further ones are blobs, however small."""

ITEMS_MAX = 50_000_000
BLOBS_MAX = 20_000
"""Of one map. The job's spec lists its blobs, once for each block that needs them."""

PLAIN_PAUSE_MAX = 256
"""Items that are not tried as plain data, after some were none."""

NAMED_BYTES_MAX = 16 << 10
"""How much of the first block's parcels is repeated in the pack."""

RUN = -1
"""In a `Plan`, the place of an item that takes over no value."""

_NUMPY_SCALAR = b"core.multiarray\x94\x8c\x06scalar"
"""In the pickle of a group that has numbers of numpy."""

_INERT = (list, tuple, type(iter([0])), type(iter((0,))), type(iter(range(0))), repeat)
"""Iterables that cannot change their items."""

Function = Callable[..., Any]
Call = tuple[Function, tuple[Any, ...], Mapping[str, Any]]
Entry = tuple[Any, ...] | bytearray | bytes
Store = Callable[[Sequence[Part]], str]
"""Makes a blob of these bytes, which are valid only until it returns; its URL."""


class Setup(NamedTuple):
    """What a pack has for all items, as a plain tuple under the name `items`.

    Attributes:
        function: That of a map; None for calls.
        preparation: Of (initializer, its arguments), which a process loads and calls first.
        table: The parcels of these. Each block lists their blobs, too.
        retries: How often an item is retried; None if the job's options do not say.
        named: Only for nodes, which load the libraries that a pack names for all its processes.
    """

    function: Reference | None
    preparation: Reference | None
    table: Table
    retries: int | None
    named: bytes


class Plan(NamedTuple):
    """Items of which some take over the values of an earlier map; see `resuming.py`.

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
    """The number of a blob of results, and a position in it."""
    return divmod(place, jobpack.BLOCK_ITEMS_MAX)


class Content(NamedTuple):
    """What is in a block: its parcels, and each group's number of items and pickle."""

    table: Table
    groups: list[tuple[int, bytes]]
    plan: Plan | None = None

    @classmethod
    def of(cls, data: bytes, loads: Callable[[bytes], Any] = pickle.loads) -> Content:
        """Decode a block's bytes; by default as a worker. Raises ZstdError if they are damaged."""
        table, groups, *plan = loads(zstandard.decompress(data))
        return cls(table, groups, Plan(*plan) if plan else None)

    def encoded(self) -> bytes:
        """A block's bytes."""
        compressor = zstandard.ZstdCompressor(1, write_checksum=True)
        return compressor.compress(pickle.dumps((self.table, self.groups, *(self.plan or ())), 5))

    def entries(self, skip: int, count: int) -> Iterator[Entry]:
        """So many items, after the first `skip`."""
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
        count: The items that it has taken.
        other_imports: Those that the sharer has not seen: of numbers, and of earlier jobs' calls.
    """

    def __init__(
        self, store: Store, values: Mapping[str, Any], sharer: Sharer | None = None
    ) -> None:
        self._store = store
        self._values = values
        self._sharer = sharer or Sharer()
        self._stored: dict[bytes, str] = {}
        self._function: Reference | None = None
        self._preparation: Reference | None = None
        self._initializer: tuple[Function | None, tuple[Any, ...]] = None, ()
        self._common: Table = {}
        self._named = b""
        self._pinned_imports: Imports = {}
        self.other_imports: Imports = {}
        self._plain: _PlainPickler | None = None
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

    def prepare(self, initializer: Function | None, arguments: Sequence[Any] = ()) -> None:
        """Set what each process calls first. It is pickled with the first calls."""
        self._initializer = initializer, tuple(arguments)

    @property
    def is_open(self) -> bool:
        """Whether it is for calls."""
        return self._function is None

    def imports(self) -> Imports:
        """Those of the function, the initializer and the items so far."""
        seen = merged(self._sharer.imports(), self.other_imports)
        of_items = {name: min(need, Need.ITEMS) for name, need in seen.items()}
        required = dict.fromkeys(self._values.get("required_modules", ()), Need.RUN)
        return merged(required, of_items, self._pinned_imports)

    def of_items(self, function: Function, items: Iterable[tuple[Any, ...]]) -> list[Block]:
        """All blocks of a map. Raises Unpicklable, Changed, OverLimit and what `items` raises."""
        self._pin_preparation()
        self._function = self._pin("function", function, function)
        if self._function[1] == Role.DEFINITION:  # else items may have objects in common with it
            self._plain = _PlainPickler()
        self._sharer.may_change = _runs_code(items)
        left = iter(items)
        while self._take_group(function, left):
            if self.count > ITEMS_MAX or self._blobs > BLOBS_MAX:
                raise OverLimit(
                    f"a map takes at most {ITEMS_MAX:,} items and {BLOBS_MAX:,} blobs, of "
                    f"{BLOCK_BYTES_MAX >> 20} MiB or one large value each, and this one has more: "
                    "is its iterable endless? Else make several maps, or pass ranges or the names "
                    "of files as items"
                )
        self._sharer.check_unchanged()
        return self._finish()

    def of_calls(
        self, calls: Sequence[Call], alone: Container[int] = ()
    ) -> tuple[list[Block], list[int | Exception]]:
        """The blocks of further calls; and for each its number, or why it cannot be pickled.

        The calls at the positions in `alone` get a block each, and so a task of their own.
        """
        self._pin_preparation()
        numbers: list[int | Exception] = []
        try:
            for position, call in enumerate(calls):
                if position in alone or position - 1 in alone:
                    self._end_group()
                    self._end_block()
                try:
                    data, parcels = self._sharer.pickled(call)
                except Exception as error:
                    error.add_note(f"The call cannot be sent to the nodes{culprit_in(call[0])}.")
                    numbers.append(error.with_traceback(None))
                    continue
                numbers.append(self.count + len(self._group))
                self._add(data, parcels)
                if len(self._group) >= GROUP_ITEMS_MAX or self._group_bytes >= GROUP_BYTES_MAX:
                    self._end_group()
            return self._finish(), numbers
        finally:
            self._sharer.forget()

    def pack(self, name: str, blocks: Sequence[Block], **fields: Any) -> bytes:
        """The job pack, with further fields of its spec. Raises Unpicklable and BadPack."""
        values, is_open = self._values, self.is_open
        spec = jobpack.new_spec(
            name,
            STAGES,
            values,
            blocks=tuple(blocks),
            is_open=is_open,
            wire=jobpack.ITEMS_WIRE,
            **fields,
        )
        options = sent_to(Destination.WORKER, values)
        options.pop("required_modules", None)  # they are in the preparation
        return jobpack.build(spec, {**options, "items": tuple(self.setup)}, imports=self.imports())

    @property
    def setup(self) -> Setup:
        """What all its items need."""
        retries = self._values.get("retries")
        return Setup(self._function, self._preparation, self._common, retries, self._named)

    def _pin_preparation(self) -> None:
        initializer, modules = self._initializer[0], self._values.get("required_modules", ())
        if self._preparation is None and (initializer is not None or modules):
            self._preparation = self._pin("initializer", initializer, self._initializer, modules)

    def _pin(
        self, what: str, function: object, value: object, modules: Sequence[str] = ()
    ) -> Reference:
        try:
            reference, parcel = self._sharer.pin(value, modules)
        except Exception as error:
            raise Unpicklable(
                f"the {what} cannot be sent to the nodes{culprit_in(function)}: {error}. Open "
                "files, sockets, threads and connections cannot leave this machine: create them "
                f"inside the {what}"
            ) from error
        self._common.update((one.key, self._place(one)) for one in with_needs([parcel]))
        self._pinned_imports = self._sharer.imports()  # no item has been pickled yet
        return reference

    def _take_group(self, function: Function, items: Iterator[tuple[Any, ...]]) -> bool:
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

    def _add_item(self, function: Function, item: tuple[Any, ...]) -> None:
        if self._plain is not None and (plain := self._plain.pickled(item)):
            self._group.append(plain)
            self._group_bytes += len(plain)
            return
        try:
            data, parcels = self._sharer.pickled((function, item, None))
        except Exception as error:
            raise Unpicklable(
                f"item {self.count + len(self._group)} cannot be sent to the nodes: {error}. Pass "
                "what the function needs to open it there, such as a name"
            ) from error
        self._add(data, parcels)

    def _add(self, data: bytes, parcels: Sequence[Parcel]) -> None:
        if any(not (one.place and self._has(one)) for one in parcels):
            needed = list(with_needs(parcels))
            self._add_parcels([one for one in needed if one.key not in self._common])
            for one in needed:  # also one that equals another lets go of the program's memory
                self._place(one)
        self._group.append(data)
        self._group_bytes += len(data)

    def _has(self, parcel: Parcel) -> bool:
        return parcel.key in self._table or parcel.key in self._common

    def _add_parcels(self, parcels: Sequence[Parcel]) -> None:
        """Put those of the next item into the table, of a new block if they are too much."""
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
        if not parcel.place:
            if parcel.size < BLOB_BYTES_MIN:
                parcel.place = b"".join(parcel.parts)
            else:
                if parcel.key not in self._stored:
                    self._stored[parcel.key] = self._store(parcel.parts)
                parcel.place = self._stored[parcel.key]
            parcel.parts = ()
        return parcel.place

    def _end_group(self) -> None:
        if self._group:
            data = pickle.dumps(self._group, 5)
            if _NUMPY_SCALAR in data:
                self.other_imports["numpy"] = Need.ITEMS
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
        data = Content(self._table, self._groups).encoded()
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


class _PlainPickler(pickle.Pickler):
    """Pickles small lists, dictionaries and the like, without a Python call for each object."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._pause = self._skipped = 0
        super().__init__(self, 5)

    def pickled(self, item: object) -> bytearray | None:
        """None if the item is large, or has other objects."""
        if self._skipped < self._pause:
            self._skipped += 1
            return None
        try:
            self.dump(item)
        except Exception:
            self._pause, self._skipped = min(2 * self._pause + 1, PLAIN_PAUSE_MAX), 0
            self.memo = {}
            return None
        self.clear_memo()
        self._pause = 0
        return self._data

    def write(self, data: Any) -> None:
        """A small pickle comes in one piece; of any other, one piece is large."""
        if memoryview(data).nbytes >= SHARED_BYTES_MIN:
            raise ValueError("items may share a part of it")
        self._data = bytearray(data)

    def reducer_override(self, _: object, /) -> Any:
        """Only objects that are not plain data get here."""
        raise TypeError("no plain data")


def _number_types() -> frozenset[type]:
    """Those of Python, and those that iterating over an array of numpy gives."""
    if (numpy := sys.modules.get("numpy")) is None:
        return SCALARS
    kinds: list[Any] = list(numpy.sctypeDict.values())
    return SCALARS | {one for one in kinds if one is numpy.bool_ or numpy.number in one.__mro__}


def _runs_code(items: Iterable[object]) -> bool:
    """Whether the program's own code may run while they are read."""
    sources = items.__reduce__()[1] if type(items) is zip else [items]
    return not all(type(one) in _INERT for one in sources)
