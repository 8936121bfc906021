"""REST of tags and blobs under concurrent writers and missing replicas."""

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco_common.rest import errors
from peerdisco_common.rest.messages import Append, Replace, TagView
from peerdisco_dht import Caller, Quota, QuotaKind, Tag, TagPage, Unavailable
from peerdisco_dht.capacity.quotas import COUNT_AGE_S
from peerdisco_webui.http.wire import Caller as WebCaller

pytestmark = pytest.mark.ci

ANONYMOUS = Caller()


class Tags:
    """One tag, for which a minority or all replicas respond."""

    def __init__(self, *, minority):
        self.minority = minority

    async def get(self, name, *, brief=False, stale_ok=False, caller=ANONYMOUS):
        assert caller == ANONYMOUS
        if self.minority and not stale_ok:
            raise Unavailable("one of three homes answers")
        return Tag(name, 1, (), {}, 0.0)


def tags_of(storage):
    return TagsApi(storage)


def answered_by(*, minority):
    return tags_of(SimpleNamespace(tags=Tags(minority=minority)))


@pytest.mark.parametrize("stale_ok", [True, False])
async def test_an_answer_of_all_replicas_is_not_stale(stale_ok):
    assert not (await answered_by(minority=False).tag("t", stale_ok=stale_ok)).stale


async def test_a_minority_answers_requests_that_accept_stale_data():
    assert (await answered_by(minority=True).tag("t", stale_ok=True)).stale
    with pytest.raises(errors.Unavailable):
        await answered_by(minority=True).tag("t", stale_ok=False)


async def test_a_listing_says_which_partitions_did_not_respond():
    class Listing(Tags):
        def check_listing(self, prefix):
            assert not prefix

        async def list(self, prefix, *, after, limit, deleted):
            assert not deleted
            return TagPage(("a",), None, (7, 11))

    page = await tags_of(SimpleNamespace(tags=Listing(minority=False))).list("", after="", limit=9)
    assert (page.names, page.missing, page.partitions) == (("a",), 2, (7, 11))


def test_a_change_succeeds_although_the_tag_cannot_be_read_afterwards(world):
    """Disco's programs repeat failed requests, and each repetition would append again."""

    async def story(cluster):
        storage = cluster[0].storage
        files = tags_of(storage)
        await files.append("t", Append(urls=(("raw://1",),)))
        read = storage.tags.get

        async def lost(*_args, **_options):
            raise Unavailable("its homes are away")

        storage.tags.get = lost
        done = await files.append("t", Append(urls=(("raw://2",),)))
        storage.tags.get = read
        assert done == TagView(name="t", version=2)
        assert (await files.tag("t", stale_ok=False)).urls == (("raw://2",), ("raw://1",))

    world(story)


Change = Callable[[TagsApi, WebCaller], Awaitable[TagView]]

CHANGES: dict[str, Change] = {
    "append": lambda files, who: files.append("t", Append(urls=(("raw://1",),)), caller=who),
    "append unique": lambda files, who: files.append(
        "t", Append(urls=(("raw://2",),), unique=True), caller=who
    ),
    "append nothing": lambda files, who: files.append("t", Append(urls=()), caller=who),
    "replace": lambda files, who: files.replace("t", Replace(urls=(("raw://3",),)), caller=who),
    "attribute": lambda files, who: files.set_attribute("t", "colour", "red", caller=who),
    "no attribute": lambda files, who: files.set_attribute("t", "colour", None, caller=who),
    "undelete": lambda files, who: files.undelete("t", caller=who),
}


@pytest.mark.parametrize("kind", CHANGES)
def test_a_change_returns_the_version_that_it_created(world, kind):
    """Also if it is repeated after a lost response, and others have changed the tag since."""

    async def story(cluster):
        files = [tags_of(node.storage) for node in cluster.nodes.values()]
        await files[0].append("t", Append(urls=(("raw://0",),)))
        await files[0].set_attribute("t", "colour", "blue")
        if kind == "undelete":
            await files[0].delete("t")
        ann = WebCaller(user="ann", operation=("ann", 1))
        made = await CHANGES[kind](files[0], ann)
        assert made.version == (await files[0].tag("t", stale_ok=False)).version
        await files[1].append("t", Append(urls=(("raw://bob",),)))
        again = await CHANGES[kind](files[2], ann)
        assert again.version == made.version
        with pytest.raises(errors.Conflict):
            await files[0].replace("t", Replace(urls=(), if_version=again.version))
        assert ("raw://bob",) in (await files[0].tag("t", stale_ok=False)).urls

    world(story)


def test_too_many_replicas_are_refused_before_the_first_byte(world):
    async def story(cluster):
        async def unread():
            raise AssertionError("it was read")
            yield b""

        with pytest.raises(errors.TooLarge, match="1 to 7"):
            await BlobsApi(cluster[0].storage).put(unread(), replicas=8)

    world(story)


def test_existing_blobs_count_towards_the_quota_of_a_tag_that_adds_them(world):
    async def story(cluster):
        storage = cluster[0].storage
        files, ann = tags_of(storage), WebCaller(user="ann")
        await storage.quotas.set(Quota(QuotaKind.OWNER, "ann", bytes_max=1000))

        async def put(letter, size, caller):
            async def source():
                yield letter * size

            blob = await BlobsApi(storage).put(source(), replicas=None, size=size, caller=caller)
            return ((blob.url,),)

        own = await put(b"a", 600, ann)
        await files.append("own", Append(urls=own), caller=ann)  # its bytes count once
        others = await put(b"b", 401, WebCaller(user="bob"))
        await files.append("others", Append(urls=others), caller=WebCaller(user="bob"))
        for change in (
            files.append("copy", Append(urls=others), caller=ann),
            files.replace("copy", Replace(urls=others), caller=ann),
        ):
            with pytest.raises(
                errors.OverQuota, match="600 of 1000 bytes used, 401 more requested"
            ):
                await change
        await files.replace("copy", Replace(urls=own), caller=ann)
        await asyncio.sleep(COUNT_AGE_S)
        await files.append("copy", Append(urls=()), caller=ann)
        await asyncio.sleep(1)  # it was counted anew
        await files.replace("another", Replace(urls=own), caller=ann)
        with pytest.raises(errors.OverQuota, match="600 of 1000 bytes used, 401 more requested"):
            await files.append("copy", Append(urls=others), caller=ann)

    world(story)


def test_a_token_that_is_not_valid_utf_8_works(world):
    async def story(cluster):
        files = tags_of(cluster[0].storage)
        ann, bob = WebCaller(token="caf\udce9"), WebCaller(token="caf\udce8")
        for _ in range(2):
            await files.append("t", Append(urls=(("raw://1",),)), caller=ann)
        assert (await files.tag("t", stale_ok=False, caller=ann)).entries == 2
        with pytest.raises(errors.TagTokenNeeded):
            await files.append("t", Append(urls=(("raw://1",),)), caller=bob)

    world(story)


def test_a_change_of_a_long_tag_does_not_wait_for_its_urls(world):
    async def story(cluster):
        storage = cluster[0].storage
        files = tags_of(storage)
        entries = tuple((f"raw://{number}",) for number in range(1000))
        segments, reads = storage.tags._segments, 0
        read = segments.read

        async def slow(blob, *, limit_bytes):
            nonlocal reads
            reads += 1
            await asyncio.sleep(1.5)
            return await read(blob, limit_bytes=limit_bytes)

        segments.read = slow
        for tag in (
            await files.replace("t", Replace(urls=entries)),
            await files.set_attribute("t", "colour", "red"),
            await files.tag("t", stale_ok=True, brief=True),
        ):
            assert (tag.urls, tag.entries, tag.modified > 0) == ((), 1000, True)
        assert (await files.append("t", Append(urls=(("raw://x",),)))).entries == 1001
        assert reads == 0
        whole = await files.tag("t", stale_ok=True)
        assert (whole.urls, whole.stale, reads) == ((("raw://x",), *entries), False, 1)

    world(story)


class Blobs:
    """Keeps what was put."""

    def __init__(self):
        self.stored: list[bytes] = []

    async def put(self, source, **_):
        self.stored.append(b"".join([piece async for piece in source]))
        return SimpleNamespace(id="b3-1", size=len(self.stored[-1]), copies=1)


async def test_a_posted_text_is_stored_as_utf8_or_refused():
    blobs: Any = Blobs()
    files = BlobsApi(blobs)
    for text in (b"a\n", b"\xef\xbb\xbfa\n"):
        await files.put_lines(text, tag="t")
    assert blobs.stored[0] == blobs.stored[1]
    with pytest.raises(errors.BadRequest, match="UTF-16"):
        await files.put_lines("a\n".encode("utf-16"), tag="t")
    assert len(blobs.stored) == 2
