"""Long tags: what is in segments, and how few of them there are."""

import asyncio

import pytest

from peerdisco_dht import Unavailable
from peerdisco_dht.storage import _BlobSegmentStore
from peerdisco_dht.tags import compaction, head
from peerdisco_dht.tags.compaction import find_segments_to_merge
from peerdisco_dht.tags.messages import Entry, Item, Segment, TagHead
from tests.dht_storage.conftest import in_cluster

pytestmark = pytest.mark.ci

ENTRIES = 300
"""Enough for a segment of their own."""


@pytest.mark.parametrize(
    ("counts", "behind", "run"),
    [
        ([4000, 90], 0, []),
        ([4000, 90, 7], 0, [4000, 90]),
        ([4000, 97, 3999, 1, 1], 1, [97, 3999]),
        ([4096, 4096, 1], 0, []),
        ([10, 10, -10, 10], 0, [10, 10]),
        ([-10, 10, 10], 0, []),
        ([10, 10, 0, 4096], 0, []),
    ],
)
def test_neighbours_are_merged_when_they_fill_a_segment(counts, behind, run):
    """Oldest first; 0 stands for an entry, and less for a segment that is not to grow."""
    items: list[Item] = [
        Segment("b", abs(count), full=count < 0) if count else Entry(("u",)) for count in counts
    ]
    due = find_segments_to_merge(TagHead(tuple(reversed(items))))
    found = [item.count for item in reversed(due[1]) if isinstance(item, Segment)] if due else []
    assert (due[0] if due else 0, found) == (behind, run)


async def grow(cluster, times):
    """Let a tag grow; the entries of its segments, newest first."""
    expected: list[tuple[str, ...]] = []
    for number in range(times):
        urls = [(f"{number:010}/{place:010}",) for place in range(ENTRIES)]
        await cluster[number % 3].storage.tags.append("long", urls)
        expected[:0] = urls
        await asyncio.sleep(0.2)
    assert list((await cluster[0].storage.tags.get("long")).urls) == expected
    _, standing = await cluster[0].storage.tags._head("long", stale_ok=False)
    assert standing is not None
    return [item.count for item in standing.items if isinstance(item, Segment)]


def test_many_small_appends_keep_the_head_small(world, monkeypatch):
    monkeypatch.setattr(head, "ITEMS_MAX", 20)

    async def story(cluster):
        assert await grow(cluster, 40) == [ENTRIES, *[13 * ENTRIES] * 3]

    world(story, 3)


@in_cluster(3)
async def test_a_tag_of_few_long_entries_can_still_be_appended_to(cluster):
    """Each append sends the head to all replicas, so it must stay small."""
    urls = [(f"raw://{number:0100000}",) for number in range(50)]
    for url in urls:
        await cluster[0].storage.tags.append("long", [url])
        await asyncio.sleep(0.05)
    assert list((await cluster[1].storage.tags.get("long")).urls) == urls[::-1]
    assert max(map(len, cluster[2].log.rows.values())) < 1 << 20


@pytest.mark.quick
def test_segments_with_long_urls_are_left_alone(world, monkeypatch):
    """Each is looked at once, not with every append."""
    monkeypatch.setattr(compaction, "SEGMENT_CHARACTERS_MAX", 3 * 21 * ENTRIES)

    async def story(cluster):
        counts = await grow(cluster, 30)
        assert max(counts) == 3 * ENTRIES
        assert counts.count(3 * ENTRIES) > 3

    world(story, 3)


@pytest.mark.parametrize("is_silent", [False, True])
def test_an_unreadable_segment_does_not_prevent_other_merges(world, monkeypatch, is_silent):
    monkeypatch.setattr(head, "ITEMS_MAX", 40)
    read = _BlobSegmentStore.read
    tried: list[str] = []

    async def read_others(segments, blob, *, limit_bytes):
        """The first segment of any merge is the unreadable one."""
        if tried and blob != tried[0]:
            return await read(segments, blob, limit_bytes=limit_bytes)
        tried.append(blob)
        if is_silent:
            await asyncio.Event().wait()
        raise Unavailable("its holders are gone")

    monkeypatch.setattr(_BlobSegmentStore, "read", read_others)

    async def story(cluster):
        for number in range(60):
            urls = [(f"{number}/{place}",) for place in range(ENTRIES)]
            await cluster[number % 3].storage.tags.append("long", urls)
            await asyncio.sleep(1)
        assert 1 <= len(tried) <= 3, "once on each node at most"

    world(story, 3)
