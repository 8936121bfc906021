"""Deleted tags: how they are restored, who may do so, and when they are gone for good."""

import asyncio

import cbor2
import pytest

from peerdisco_common.codec import encode
from peerdisco_dht import Caller, Conflict, Denied, NoSuchTag
from peerdisco_dht.capacity.usage import UsageQuery
from peerdisco_dht.registers.value import (
    Change,
    DecodedValue,
    NoChange,
    Refuse,
    decode_value,
    encode_value,
)
from peerdisco_dht.tags.head import TagKind
from peerdisco_dht.tags.messages import (
    Append,
    Compact,
    DeleteTag,
    EndQuarantine,
    Entry,
    Segment,
    TagHead,
    Undelete,
)
from tests.dht_storage.collecting import LEASE_S, TRASH_S, collect, with_calendar
from tests.dht_storage.conftest import in_cluster
from tests.dht_storage.quarantine import COLLECTED, QUARANTINE_S

KIND = TagKind()


def deleted(head, version=3):
    verdict = KIND.apply(head, version, encode(DeleteTag(at=7.0)))
    assert isinstance(verdict, Change)
    assert isinstance(verdict.content, TagHead)
    return verdict.content


@pytest.mark.quick
def test_deleted_tag_is_visible_only_to_undelete():
    old = TagHead((Entry(("x",)),), {"a": "v"}, 1.0, "ann")
    gone = deleted(old)
    assert KIND.is_hidden(gone)
    assert not KIND.is_hidden(old)
    assert KIND.apply(gone, 4, encode(DeleteTag())) == NoChange()
    assert isinstance(KIND.apply(gone, 4, encode(DeleteTag(if_version=4))), Refuse)
    assert isinstance(KIND.apply(gone, 4, encode(Compact(0, (("x",),), Segment("b", 1)))), Refuse)
    fresh = KIND.apply(gone, 4, encode(Append((), 8.0, 0)))
    assert isinstance(fresh, Change)
    assert isinstance(fresh.content, TagHead)
    assert (fresh.content.items, fresh.content.attributes, fresh.content.owner) == ((), {}, "")
    back = KIND.apply(gone, 4, encode(Undelete(9.0)))
    assert isinstance(back, Change)
    assert isinstance(back.content, TagHead)
    assert (back.content.items, back.content.attributes, back.content.owner) == (
        old.items,
        old.attributes,
        "ann",
    )
    assert isinstance(KIND.apply(back.content, 5, encode(Undelete(9.0))), Refuse)


@pytest.mark.quick
def test_ending_a_quarantine_takes_requests_from_two_collection_generations():
    gone = deleted(TagHead())
    first = KIND.apply(gone, 4, encode(EndQuarantine(4, 7)))
    assert isinstance(first, Change)
    assert first.quiet
    assert isinstance(first.content, TagHead)
    assert KIND.apply(first.content, 4, encode(EndQuarantine(4, 7))) == NoChange()
    assert KIND.apply(first.content, 4, encode(EndQuarantine(4, 8))) == Change(None, quiet=True)
    much_later = KIND.apply(first.content, 4, encode(EndQuarantine(4, 99)))
    assert isinstance(much_later, Change)
    assert much_later.content is not None, "clocks that jumped twice in a year end nothing"
    assert isinstance(KIND.apply(first.content, 5, encode(EndQuarantine(4, 8))), Refuse)
    assert isinstance(KIND.apply(TagHead(), 4, encode(EndQuarantine(4, 8))), Refuse)


@pytest.mark.quick
def test_older_releases_see_a_quarantined_tag_as_missing():
    """Regression: older releases read only `data`, and took a deleted tag for a live one."""
    opened = DecodedValue(4, deleted(TagHead(attributes={"a": "v"})), ())
    data = encode_value(opened, KIND)
    assert cbor2.loads(data)[:2] == [4, None]
    assert decode_value(data, KIND) == opened


@in_cluster()
async def test_a_deleted_tag_comes_back_with_all_that_it_had(cluster):
    tags = cluster[0].storage.tags
    ann = Caller("secret", "ann")
    many = [[f"u{number}"] for number in range(400)]
    await tags.append("a", many, caller=ann)
    await tags.set_attribute("a", "colour", "red", caller=ann)
    before = await tags.get("a", caller=ann)
    await tags.delete("a", caller=ann)
    assert (await tags.list()).names == ()
    assert (await cluster[1].storage.tags.list(deleted=True)).names == ("a",)
    with pytest.raises(NoSuchTag):
        await tags.get("a", caller=ann)
    others = cluster[2].storage.tags
    with pytest.raises(Denied):
        await others.undelete("a")
    await others.undelete("a", caller=ann)
    with pytest.raises(Denied):
        await others.get("a")
    after = await others.get("a", caller=ann)
    assert (after.urls, after.attrs, after.owner) == (before.urls, before.attrs, "ann")
    assert (after.read_protected, after.write_protected) == (True, True)
    history = await others.history("a", caller=ann)
    assert [event.what for event in history.events] == [
        "undelete",
        "delete",
        "attribute",
        "append",
    ]
    assert (await tags.list()).names == ("a",)
    assert (await tags.list(deleted=True)).names == ()


@pytest.mark.ci
@in_cluster()
async def test_a_new_tag_takes_the_place_of_the_deleted_one(cluster):
    tags = cluster[0].storage.tags
    await tags.append("a", [["old"]])
    await tags.delete("a")
    await tags.append("a", [["new"]])
    with pytest.raises(Conflict, match="a tag of this name already exists"):
        await tags.undelete("a")
    await tags.delete("a")
    await tags.undelete("a")
    assert (await tags.get("a")).urls == (("new",),)


@in_cluster()
async def test_tag_deleted_with_now_cannot_be_restored(cluster):
    tags = cluster[0].storage.tags
    for name in ("a", "b"):
        await tags.append(name, [["x"]], caller=Caller("secret"))
    await tags.delete("a", now=True, caller=Caller("secret"))
    await tags.delete("b", caller=Caller("secret"))
    with pytest.raises(Denied):
        await tags.delete("b", now=True)
    await tags.delete("b", now=True, caller=Caller("secret"))
    assert (await tags.list(deleted=True)).names == ()
    for name in ("a", "b", "never"):
        with pytest.raises(NoSuchTag):
            await tags.undelete(name)


@in_cluster(3, config=COLLECTED)
async def test_the_blobs_of_a_deleted_tag_stay_for_its_quarantine_and_go_after_it(cluster):
    with_calendar(cluster)
    tags, blobs = cluster[0].storage.tags, cluster[1].storage.blobs
    kept = [(await blobs.put_bytes(f"{number}".encode())).id for number in range(2)]
    lost = [(await blobs.put_bytes(f"-{number}".encode())).id for number in range(300)]
    await tags.append("kept", [[f"blob:{blob}"] for blob in kept])
    await tags.append("lost", [[f"blob:{blob}"] for blob in lost])
    segments = [i.blob for i in (await tags._head("lost", stale_ok=False))[1].items]
    await tags.delete("kept")
    await tags.delete("lost")
    used = (await cluster[0].storage.usage.count([UsageQuery()]))[0]
    assert (used.tags, used.bytes) == (0, 0)
    for number in range(4):
        await asyncio.sleep(LEASE_S + TRASH_S)
        await collect(cluster, number % 3)
    assert all(len(cluster.replicas(blob)) == 3 for blob in (*kept, *lost, *segments))
    await tags.undelete("kept")
    await asyncio.sleep(QUARANTINE_S)
    for _ in range(3):
        await collect(cluster, dry_run=True)
    assert (await tags.list(deleted=True)).names == ("lost",), "a dry run ends no quarantine"
    await collect(cluster)
    assert (await tags.list(deleted=True)).names == ("lost",), "one generation is not enough"
    for _ in range(2):
        await collect(cluster)
        await asyncio.sleep(TRASH_S + 1)
    assert not any(cluster.replicas(blob) for blob in (*lost, *segments))
    assert all(len(cluster.replicas(blob)) == 3 for blob in kept)
    with pytest.raises(NoSuchTag):
        await tags.undelete("lost")


@pytest.mark.ci
@in_cluster(3, config=COLLECTED)
async def test_dry_runs_between_the_collections_do_not_keep_a_deleted_tag_for_ever(cluster):
    with_calendar(cluster)
    tags = cluster[0].storage.tags
    await tags.append("a", [["x"]])
    await tags.delete("a")
    await asyncio.sleep(QUARANTINE_S + 1)
    for _ in range(2):
        assert (await tags.list(deleted=True)).names == ("a",)
        await collect(cluster, dry_run=True)
        await collect(cluster)
    assert (await tags.list(deleted=True)).names == ()


@in_cluster(3, config=COLLECTED)
async def test_a_clock_that_jumps_once_ends_no_quarantine(cluster):
    with_calendar(cluster)
    tags = cluster[0].storage.tags
    await tags.append("a", [["x"]])
    await tags.delete("a")
    right = cluster.wall_time
    cluster.wall_time = lambda: right() + 10 * QUARANTINE_S
    await collect(cluster)
    cluster.wall_time = right
    await collect(cluster)
    await tags.undelete("a")
    assert (await tags.get("a")).urls == (("x",),)
