"""`Resumption`: which items of a new map take over the values of an earlier one.

The client compares keys (`item_keys.py`), and reads no result. It cuts the new map's blocks into
pieces, each with a `Plan` that says where the value of each item is, if it has one. Tasks copy
these values instead of calling the function, so the new job has ordinary batches and results. Until
they are copied, the new job's tag keeps the old blobs, and a map that resumes the new job follows
its plans. Next: `peerdisco/worker/items/taking.py`.
"""

from __future__ import annotations

import zlib
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, NamedTuple, Protocol

from peerdisco import jobpack
from peerdisco.client.items.item_keys import ItemKeys, Read
from peerdisco.items.blocks import (
    LOGGED_BYTES_MAX,
    RUN,
    BlockContent,
    ItemSetup,
    Plan,
    Store,
    located,
)
from peerdisco.messages import BLOCK_LOGGED_BYTES_MAX, Block

PIECE_BLOBS = 256
PIECE_BYTES = 64 << 20
"""Limits the earlier results of one piece, since a node fetches them all for any of its batches."""

LISTED_MAX = 100_000
"""Limits the blobs listed by all pieces. Beyond it, as after a shuffle, pieces become larger."""

STRETCHES_MAX = 256
"""A stretch of items that are all taken, or all run, has its own pieces unless the map is more than
this many times as long. The coordinator then knows which items are quick."""

_FAILED, _UNFINISHED, _NEW = RUN - 1, RUN - 2, RUN - 3
"""Why an item has no value. An item with a value has its position instead, as in a `Plan`."""


class Done(Protocol):
    """A batch of the earlier map, as REST shows it."""

    @property
    def first(self) -> int: ...
    @property
    def count(self) -> int: ...
    @property
    def url(self) -> str: ...
    @property
    def size(self) -> int: ...
    @property
    def failed(self) -> bytes: ...


class Resumed(NamedTuple):
    """How many items of a resumed map take over a value, and why the others run.

    Attributes:
        failed: Items that had raised, crashed or timed out.
        unfinished: Items that had no result, or whose result is lost.
        new: Items that the earlier map did not have, or not as often.
    """

    taken: int
    failed: int
    unfinished: int
    new: int

    def __str__(self) -> str:
        reasons = zip(self[1:], ("had failed", "had not finished", "new or changed"), strict=True)
        why = ", ".join(f"{count:,} {reason}" for count, reason in reasons if count)
        run = f"{sum(self[1:]):,} to run ({why})" if why else "none to run"
        return f"{self.taken:,} of {sum(self):,} items taken over, {run}"


class Resumption:
    """What an earlier map has done. Its methods pass on the errors of `read`.

    Args:
        pack: The job pack of the earlier map.
        ignored: The number of each item's leading arguments that are not compared.
    """

    def __init__(self, pack: bytes, done: Iterable[Done], read: Read, ignored: int = 0) -> None:
        self._read = read
        self._item_keys = ItemKeys(read, ignored)
        self._results: dict[str, int] = {}
        """Numbers the blobs of results, by URL."""
        self._sizes: list[int] = []
        parsed = jobpack.parse(pack)
        options = self._item_keys.plain(jobpack.payload(pack, parsed).functions)
        self._keys, self._places = self._items(
            parsed.spec.blocks or (), ItemSetup(*options["items"])
        )
        for batch in done:
            self._add(batch)

    def plan(
        self,
        blocks: Sequence[Block],
        setup: ItemSetup,
        store: Store,
        keep: Callable[[list[str]], Collection[str]],
    ) -> tuple[list[Block], Resumed]:
        """Replace the new map's blocks by pieces that take over values, and count the items.

        `keep` protects blobs for the new job, and returns those that are lost.
        """
        places = self._matched(self._items(blocks, setup)[0])
        urls = list(self._results)
        used = dict.fromkeys(located(place)[0] for place in places if place >= 0)
        if lost := {self._results[url] for url in keep([urls[number] for number in used])}:
            places = [
                _UNFINISHED if one >= 0 and located(one)[0] in lost else one for one in places
            ]
        counts = Counter(one for one in places if one < 0)
        taken = len(places) - counts.total()
        resumed = Resumed(taken, counts[_FAILED], counts[_UNFINISHED], counts[_NEW])
        return self._pieces(blocks, places, store) if taken else list(blocks), resumed

    def _items(self, blocks: Sequence[Block], setup: ItemSetup) -> tuple[list[Any], list[int]]:
        """Return each item's key, and the place of the value that its job planned to take over."""
        keys: list[bytes | None] = []
        places: list[int] = []
        keys_of = self._item_keys.of_block
        source, found = "", list[bytes | None]()
        for block in blocks:
            data = block.data or self._read(block.url)
            if (plan := BlockContent.of(data, self._item_keys.plain).plan) is None:
                keys += keys_of(data, setup)
                places += [_UNFINISHED] * block.count
                continue
            if plan.source != source:
                source, found = plan.source, keys_of(self._read(plan.source), setup)
            keys += found[plan.skip : plan.skip + block.count]
            bases = [self._base(url, size) for url, size in plan.results]
            for place in plan.places:
                number, position = located(place)
                places.append(_UNFINISHED if place == RUN else bases[number] + position)
        return keys, places

    def _base(self, url: str, size: int) -> int:
        """Register a blob of results, and return the place of its first value."""
        if url not in self._results:
            self._results[url] = len(self._sizes)
            self._sizes.append(size)
        return self._results[url] * jobpack.BLOCK_ITEMS_MAX

    def _add(self, batch: Done) -> None:
        places = self._places
        if not batch.url:
            if places[batch.first] < 0:  # else the crash only hit the copying of a good value
                places[batch.first] = _FAILED
            return
        base = self._base(batch.url, batch.size)
        places[batch.first : batch.first + batch.count] = range(base, base + batch.count)
        marks = zlib.decompressobj().decompress(batch.failed, batch.count)
        for number, has_failed in enumerate(marks, batch.first):
            if has_failed:
                places[number] = _FAILED

    def _matched(self, keys: list[bytes | None]) -> list[int]:
        """Find the place of an earlier value for each new item. No value is taken twice."""
        places = [_NEW] * len(keys)
        left: dict[bytes, list[int]] = {}
        # Among equal items, each keeps the value at its index; the others come in their order.
        for has_values in (False, True):
            for number in reversed(range(len(self._keys))):
                key, place = self._keys[number], self._places[number]
                if key is None or (place >= 0) is not has_values:
                    continue
                if has_values and number < len(keys) and keys[number] == key:
                    places[number] = place
                else:
                    left.setdefault(key, []).append(place)
        for number, key in enumerate(keys):
            if places[number] == _NEW and key is not None and (others := left.get(key)):
                places[number] = others.pop()
        return places

    def _pieces(self, blocks: Sequence[Block], places: list[int], store: Store) -> list[Block]:
        factor, pieces, logged = 1, [], 0
        while True:
            cuts = list(self._cuts(blocks, places, factor))
            listed = sum(len(block.urls) + len(blobs) for block, _, _, blobs in cuts)
            is_least = factor * PIECE_BLOBS >= len(self._sizes)
            if listed <= LISTED_MAX or (is_least and factor * PIECE_BYTES >= sum(self._sizes)):
                break
            factor *= 4
        urls, sources = list(self._results), dict[bytes, str]()
        for block, skip, numbers, blobs in cuts:
            if not blobs and len(numbers) == block.count:
                pieces.append(block)
                continue
            if block.data and block.data not in sources:
                sources[block.data] = store([block.data])
            source = block.url or sources[block.data]
            own = [_within(places[number], blobs) for number in numbers]
            results = [(urls[blob], self._sizes[blob]) for blob in blobs]
            data = BlockContent({}, [], Plan(source, skip, results, own)).encoded()
            needs = (source, *block.values, *(url for url, _ in results))
            is_logged = len(data) < BLOCK_LOGGED_BYTES_MAX and logged < LOGGED_BYTES_MAX
            logged += len(data) * is_logged
            url, data = ("", data) if is_logged else (store([data]), b"")
            pieces.append(Block(len(own), url, data, needs, len(own) - own.count(RUN)))
        return pieces

    def _cuts(
        self, blocks: Sequence[Block], places: list[int], factor: int
    ) -> Iterator[tuple[Block, int, range, dict[int, int]]]:
        """Yield for each piece its block, its offset in that block, its items, and its blobs."""
        borders, first = _borders(places), 0
        for block in blocks:
            start, end = first, first + block.count
            while start < end:
                stop = min(end, borders[bisect_right(borders, start)])
                blobs: dict[int, int] = {}
                size = 0
                for number in range(start, stop):
                    if (blob := located(places[number])[0]) < 0 or blob in blobs:
                        continue
                    size += self._sizes[blob]
                    if len(blobs) >= factor * PIECE_BLOBS or (
                        blobs and size > factor * PIECE_BYTES
                    ):
                        stop = number
                        break
                    blobs[blob] = len(blobs)
                yield block, start - first, range(start, stop), blobs
                start = stop
            first = end


def _within(place: int, blobs: dict[int, int]) -> int:
    """Convert a place among all blobs to one among the blobs of a piece."""
    blob, position = located(place)
    return RUN if place < 0 else blobs[blob] * jobpack.BLOCK_ITEMS_MAX + position


def _borders(places: list[int]) -> list[int]:
    """Return the bounds of long stretches of all taken or all run items, then the map's end."""
    borders: list[int] = []
    start = 0
    for _, stretch in groupby(place >= 0 for place in places):
        end = start + sum(1 for _ in stretch)
        if (end - start) * STRETCHES_MAX >= len(places):
            borders += start, end
        start = end
    return [*borders, len(places)]
