"""Decides which items of a new map can reuse the results of an earlier map.

The client compares the items' keys (`item_keys.py`), and does not read any results. It splits the
new map's blocks into *pieces*. Each piece has a `Plan` that lists the *place* of each item's
earlier result, which is a number that encodes a blob and a position in it. Tasks copy those results
instead of calling the function (`peerdisco/worker/items/taking.py`), so the new job has ordinary
batches and results.

For example, if the earlier map finished `a` and `c` but failed on `b`, a new map over `c, b, d`
copies the result of `c`, and calls the function for `b` and `d`.

Until the results are copied, the new job's tag keeps the old blobs alive. A map that resumes the
new job follows that job's plans.
"""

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
"""The limits on the earlier results of one piece, all of which a node fetches for any batch."""

LISTED_MAX = 100_000
"""The limit on the blobs listed by all pieces. Beyond it, as after a shuffle, pieces grow."""

STRETCHES_MAX = 256
"""Limits how many runs of consecutive reused or recomputed items get their own pieces.

A run gets its own pieces if it covers at least one in this many items of the map. The coordinator
then knows which items are quick.
"""

_FAILED, _UNFINISHED, _NEW = RUN - 1, RUN - 2, RUN - 3
"""Negative codes for why an item has no earlier result. Other items have their result's place."""


class Done(Protocol):
    """A finished batch of the earlier map, as the REST API reports it."""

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
    """The numbers of items that a resumed map reuses, and that it must run, by reason.

    Attributes:
        failed: Items that raised an exception, crashed or timed out in the earlier map.
        unfinished: Items that had no result, or whose result is lost.
        new: Items that the earlier map did not contain, or contained fewer times.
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
    """The items and results of an earlier map. The methods propagate errors from `read`.

    Args:
        pack: The job pack of the earlier map.
        ignored: The number of each item's leading arguments that are not compared.
    """

    def __init__(self, pack: bytes, done: Iterable[Done], read: Read, ignored: int = 0) -> None:
        self._read = read
        self._item_keys = ItemKeys(read, ignored)
        self._results: dict[str, int] = {}
        """The number assigned to each blob of results, by URL."""
        self._sizes: list[int] = []
        parsed = jobpack.parse(pack)
        options = self._item_keys.plain(jobpack.payload(pack).functions)
        self.traits = parsed.spec.traits
        self._keys, self._places = self._read_keys_and_places(
            parsed.spec.blocks or (), ItemSetup(*options["items"])
        )
        for batch in done:
            self._add_batch(batch)

    def plan(
        self,
        blocks: Sequence[Block],
        setup: ItemSetup,
        store: Store,
        keep: Callable[[list[str]], Collection[str]],
    ) -> tuple[list[Block], Resumed]:
        """Rewrite the new map's blocks of items so that they reuse earlier results.

        Returns the new blocks, and the numbers of items that are reused or must run.

        `keep` protects blobs from garbage collection for the new job, and returns those already
        lost.
        """
        places = self._match_items(self._read_keys_and_places(blocks, setup)[0])
        urls = list(self._results)
        used = dict.fromkeys(located(place)[0] for place in places if place >= 0)
        lost = {self._results[url] for url in keep([urls[number] for number in used])}
        if lost:
            places = [
                _UNFINISHED if place >= 0 and located(place)[0] in lost else place
                for place in places
            ]
        counts = Counter(place for place in places if place < 0)
        taken = len(places) - counts.total()
        resumed = Resumed(taken, counts[_FAILED], counts[_UNFINISHED], counts[_NEW])
        return self._build_pieces(blocks, places, store) if taken else list(blocks), resumed

    def _read_keys_and_places(
        self, blocks: Sequence[Block], setup: ItemSetup
    ) -> tuple[list[Any], list[int]]:
        """Read the key of each item, and the location of any result that it was to reuse.

        A location ("place") is a number that identifies a blob of results and a position in that
        blob.
        """
        keys: list[bytes | None] = []
        places: list[int] = []
        keys_of = self._item_keys.of_block
        source = ""
        source_keys = list[bytes | None]()
        for block in blocks:
            data = block.data or self._read(block.url)
            if (plan := BlockContent.of(data, self._item_keys.plain).plan) is None:
                keys += keys_of(data, setup)
                places += [_UNFINISHED] * block.count
                continue
            if plan.source != source:
                source = plan.source
                source_keys = keys_of(self._read(plan.source), setup)
            keys += source_keys[plan.skip : plan.skip + block.count]
            bases = [self._register_results(url, size) for url, size in plan.results]
            for place in plan.places:
                number, position = located(place)
                places.append(_UNFINISHED if place == RUN else bases[number] + position)
        return keys, places

    def _register_results(self, url: str, size: int) -> int:
        """Assign a number to a blob of results, and return the location of its first value."""
        if url not in self._results:
            self._results[url] = len(self._sizes)
            self._sizes.append(size)
        return self._results[url] * jobpack.BLOCK_ITEMS_MAX

    def _add_batch(self, batch: Done) -> None:
        places = self._places
        if not batch.url:
            if places[batch.first] < 0:  # else the crash only hit the copying of a good value
                places[batch.first] = _FAILED
            return
        base = self._register_results(batch.url, batch.size)
        places[batch.first : batch.first + batch.count] = range(base, base + batch.count)
        marks = zlib.decompressobj().decompress(batch.failed, batch.count)
        for number, has_failed in enumerate(marks, batch.first):
            if has_failed:
                places[number] = _FAILED

    def _match_items(self, keys: list[bytes | None]) -> list[int]:
        """Match each new item with an earlier result, and return the results' locations.

        No result is used for more than one item.
        """
        places = [_NEW] * len(keys)
        unmatched: dict[bytes, list[int]] = {}
        # Among equal items, each keeps the value at its index; the others come in their order.
        for has_values in (False, True):
            for number in reversed(range(len(self._keys))):
                key = self._keys[number]
                place = self._places[number]
                if key is None or (place >= 0) is not has_values:
                    continue
                if has_values and number < len(keys) and keys[number] == key:
                    places[number] = place
                else:
                    unmatched.setdefault(key, []).append(place)
        for number, key in enumerate(keys):
            if places[number] == _NEW and key is not None and (others := unmatched.get(key)):
                places[number] = others.pop()
        return places

    def _build_pieces(
        self, blocks: Sequence[Block], places: list[int], store: Store
    ) -> list[Block]:
        factor = 1
        pieces = []
        logged = 0
        # Enlarge the pieces until they list few enough blobs, or until they cannot grow any more.
        while True:
            cuts = list(self._iter_piece_bounds(blocks, places, factor))
            listed = sum(len(block.urls) + len(blobs) for block, _, _, blobs in cuts)
            fits_all_blobs = factor * PIECE_BLOBS >= len(self._sizes)
            if listed <= LISTED_MAX or (
                fits_all_blobs and factor * PIECE_BYTES >= sum(self._sizes)
            ):
                break
            factor *= 4
        urls = list(self._results)
        sources = dict[bytes, str]()
        for block, skip, numbers, blobs in cuts:
            if not blobs and len(numbers) == block.count:
                pieces.append(block)
                continue
            if block.data and block.data not in sources:
                sources[block.data] = store([block.data])
            source = block.url or sources[block.data]
            piece_places = [_place_in_piece(places[number], blobs) for number in numbers]
            results = [(urls[blob], self._sizes[blob]) for blob in blobs]
            data = BlockContent({}, [], Plan(source, skip, results, piece_places)).encoded()
            needs = (source, *block.values, *(url for url, _ in results))
            is_logged = len(data) < BLOCK_LOGGED_BYTES_MAX and logged < LOGGED_BYTES_MAX
            logged += len(data) * is_logged
            url, data = ("", data) if is_logged else (store([data]), b"")
            pieces.append(
                Block(
                    len(piece_places), url, data, needs, len(piece_places) - piece_places.count(RUN)
                )
            )
        return pieces

    def _iter_piece_bounds(
        self, blocks: Sequence[Block], places: list[int], factor: int
    ) -> Iterator[tuple[Block, int, range, dict[int, int]]]:
        """Divide the blocks of items into pieces that each read only a few blobs of results.

        For each piece, this yields its block, its offset in that block, its item numbers and the
        blobs.
        """
        borders = _find_run_bounds(places)
        first = 0
        for block in blocks:
            start = first
            end = first + block.count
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


def _place_in_piece(place: int, blobs: dict[int, int]) -> int:
    """Convert a result's location from the global numbering of blobs to that of one piece."""
    blob, position = located(place)
    return RUN if place < 0 else blobs[blob] * jobpack.BLOCK_ITEMS_MAX + position


def _find_run_bounds(places: list[int]) -> list[int]:
    """Return the item numbers at which to split a resumed map into pieces.

    These are the start and end of each long stretch of reused items or of items that must run,
    followed by the end of the map.
    """
    borders: list[int] = []
    start = 0
    for _, stretch in groupby(place >= 0 for place in places):
        end = start + sum(1 for _ in stretch)
        if (end - start) * STRETCHES_MAX >= len(places):
            borders += start, end
        start = end
    return [*borders, len(places)]
