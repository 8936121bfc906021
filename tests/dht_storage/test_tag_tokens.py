"""Permissions of tags, and their history."""

import cbor2
import pytest

from peerdisco_common.codec import decode, encode
from peerdisco_dht import Caller, Conflict, Denied, Limit, NoSuchTag, TokenKind
from peerdisco_dht.registers.value import Change
from peerdisco_dht.tags.head import HISTORY_MAX, TagKind
from peerdisco_dht.tags.messages import (
    Append,
    DeleteTag,
    EndQuarantine,
    Entry,
    Event,
    Replace,
    Segment,
    SetAttribute,
    SetToken,
    TagHead,
    Undelete,
)
from peerdisco_dht.tags.tokens import Claim, Secret, keep, may_read, may_write, reveal
from tests.dht_storage.conftest import in_cluster

pytestmark = pytest.mark.ci

SALT = b"0123456789abcdef"
KEY = b"k" * 32
SECRET = Secret(b"salt", b"digest")
CLAIM = Claim("t", SECRET, "ann")


@pytest.mark.parametrize(
    ("read", "write", "given", "reads", "writes"),
    [
        # Disco's matrix: neither token, the read token alone, the write token alone, both.
        (None, None, None, True, True),
        (None, None, "x", True, True),
        ("r", None, None, False, True),
        ("r", None, "r", True, True),
        ("r", None, "x", False, True),
        (None, "w", None, True, False),
        (None, "w", "w", True, True),
        (None, "w", "x", True, False),
        ("r", "w", None, False, False),
        ("r", "w", "r", True, False),
        ("r", "w", "w", True, True),
        ("r", "w", "x", False, False),
        # The empty token is a token, and another thing than none.
        ("", "", None, False, False),
        ("", "", "", True, True),
        ("", "w", "", True, False),
        ("r", "", "", True, True),
        ("r", "", None, False, False),
        (None, "", None, True, False),
        # Not even half of a surrogate pair is in the way.
        ("\ud800", None, "\ud800", True, True),
        ("\ud800", None, "\ud801", False, True),
    ],
)
def test_tokens_follow_disco(read, write, given, reads, writes):
    head = TagHead(
        read_token=None if read is None else keep(read, SALT, KEY),
        write_token=None if write is None else keep(write, SALT, KEY),
    )
    assert (may_read(head, given), may_write(head, given)) == (reads, writes)


@in_cluster()
async def test_the_token_that_creates_a_tag_is_demanded_from_then_on(cluster):
    tags, others = cluster[0].storage.tags, cluster[1].storage.tags
    ann = Caller("secret", "ann")
    await tags.append("a", [["x"]], caller=ann)
    tag = await others.get("a", caller=ann)
    assert (tag.urls, tag.owner) == ((("x",),), "ann")
    assert (tag.read_protected, tag.write_protected) == (True, True)
    for caller in (Caller(), Caller(""), Caller("wrong")):
        with pytest.raises(Denied):
            await others.get("a", caller=caller)
        with pytest.raises(Denied):
            await others.get("a", caller=caller, stale_ok=True)
        with pytest.raises(Denied):
            await others.history("a", caller=caller)
        with pytest.raises(Denied):
            await others.append("a", [["y"]], caller=caller)
        with pytest.raises(Denied):
            await others.append("a", [["x"]], unique=True, caller=caller)
        with pytest.raises(Denied):
            await others.replace("a", [["y"]], caller=caller)
        with pytest.raises(Denied):
            await others.set_attribute("a", "k", "v", caller=caller)
        with pytest.raises(Denied):
            await others.delete_attribute("a", "k", caller=caller)
        with pytest.raises(Denied):
            await others.set_token("a", TokenKind.WRITE, None, caller=caller)
        with pytest.raises(Denied):
            await others.delete("a", caller=caller)
    assert await others.exists("a")
    assert (await others.get("a", caller=ann)).version == 1


@in_cluster()
async def test_duplicate_of_a_denied_write_is_denied_too(cluster):
    tags, ann = cluster[0].storage.tags, Caller("secret")
    await tags.append("a", [["x"]], caller=ann)
    for _ in range(2):
        with pytest.raises(Denied):
            await tags.append("a", [["y"]], op_id=("bob", 1))
        await tags.set_token("a", TokenKind.WRITE, None, caller=ann)
    assert (await tags.get("a", caller=ann)).urls == (("x",),)


@in_cluster()
async def test_tokens_can_be_changed_and_removed_and_end_with_the_tag(cluster):
    tags = cluster[0].storage.tags
    await tags.append("a", [["x"]])
    with pytest.raises(NoSuchTag):
        await tags.set_token("b", TokenKind.READ, "r")
    with pytest.raises(Limit):
        await tags.set_token("a", TokenKind.READ, "r" * 1025)
    await tags.set_token("a", TokenKind.READ, "r")
    with pytest.raises(Denied):
        await tags.get("a")
    # A read token alone does not keep writers out, not even from the token itself.
    await tags.append("a", [["y"]])
    await tags.set_token("a", TokenKind.READ, "r2")
    assert len((await tags.get("a", caller=Caller("r2"))).urls) == 2
    await tags.set_token("a", TokenKind.WRITE, "w")
    await tags.set_token("a", TokenKind.READ, None, caller=Caller("w"))
    assert len((await tags.get("a")).urls) == 2
    await tags.delete("a", caller=Caller("w"))
    await tags.append("a", [["z"]])
    assert (await tags.get("a")).urls == (("z",),)


@in_cluster()
async def test_no_token_is_kept_in_clear(cluster):
    for name in ("a", "b"):
        tags = cluster[0].storage.tags
        await tags.append(name, [["x"]], caller=Caller("extremely-secret"))
        await tags.set_token(
            name, TokenKind.READ, "even-more-so", caller=Caller("extremely-secret")
        )
    digests = []
    for node in cluster.nodes.values():
        rows = list(node.log.rows.values())
        assert any(b"x" in row for row in rows)
        assert not any(b"secret" in row or b"even-more" in row for row in rows)
    for name in ("a", "b"):
        _, head = await cluster[0].storage.tags._head(name, stale_ok=False)
        assert head is not None
        assert head.write_token is not None
        digests.append(head.write_token.digest)
    assert digests[0] != digests[1], "the same token has another salt each time"


@in_cluster()
async def test_only_authorized_callers_can_read_tokens(cluster):
    tags, others = cluster[0].storage.tags, cluster[1].storage.tags
    await tags.append("a", [["x"]])
    for kind in TokenKind:
        assert await others.token("a", kind) is None
    await tags.set_token("a", TokenKind.READ, "r")
    await tags.set_token("a", TokenKind.WRITE, "wä")
    reader, writer = Caller("r"), Caller("wä")
    assert await others.token("a", TokenKind.READ, caller=reader) == "r"
    assert await others.token("a", TokenKind.READ, caller=writer) == "r"
    assert await others.token("a", TokenKind.WRITE, caller=writer) == "wä"
    for kind, caller in ((TokenKind.WRITE, reader), (TokenKind.READ, Caller("x"))):
        with pytest.raises(Denied):
            await others.token("a", kind, caller=caller)


@in_cluster()
async def test_reading_a_hash_only_token_reports_an_error(cluster):
    tags, writer = cluster[0].storage.tags, Caller("w")
    await tags.append("a", [["x"]], caller=writer)
    old = SetToken(TokenKind.READ, keep("r", SALT, b""), 0.0, Claim("w"))
    await tags._write("a", old, None)
    assert await tags.token("a", TokenKind.READ, caller=Caller("r")) == "r"
    with pytest.raises(Conflict, match="set it again"):
        await tags.token("a", TokenKind.READ, caller=writer)


def test_another_cluster_secret_reveals_no_token():
    secret = keep("t", SALT, KEY)
    assert reveal(secret, None, KEY) == "t"
    assert reveal(secret, None, b"x" * 32) is None


@in_cluster()
async def test_history_tells_the_last_changes_and_who_made_them(cluster):
    tags = cluster[0].storage.tags
    ann, bob = Caller(name="ann"), Caller(name="bob")
    await tags.append("a", [["x"], ["y"]], caller=ann)
    await tags.set_attribute("a", "colour", "red", caller=bob)
    await tags.delete_attribute("a", "colour", caller=bob)
    await tags.set_token("a", TokenKind.READ, "r", caller=ann)
    await tags.replace("a", [["z"]], caller=bob)
    history = await cluster[1].storage.tags.history("a", caller=Caller("r"))
    assert history.owner == "ann"
    told = [(e.version, e.by, e.what, e.entries, e.detail) for e in history.events]
    assert told == [
        (5, "bob", "replace", 1, ""),
        (4, "ann", "token", 0, "read"),
        (3, "bob", "attribute", 0, "-colour"),
        (2, "bob", "attribute", 0, "colour"),
        (1, "ann", "append", 2, ""),
    ]
    assert {event.at for event in history.events} == {1.5e9}
    for number in range(HISTORY_MAX + 5):
        await tags.append("b", [[f"{number}"]])
    events = (await tags.history("b")).events
    assert [event.version for event in events] == list(range(HISTORY_MAX + 5, 5, -1))
    await tags.delete("b")
    await tags.append("b", [])
    assert len((await tags.history("b")).events) == 1


@in_cluster()
async def test_unique_appends_know_blobs_and_tags_by_their_names(cluster):
    tags = cluster[0].storage.tags
    disco = "disco://n1/ddfs/vol0/blob/a7/log-1$5a-1-2"
    await tags.append("a", [[disco], ["tag://t"]], unique=True)
    again = [["disco://n2/ddfs/vol3/blob/00/log-1$5b-9-9"], ["tag://t", "tag://other"]]
    assert (await tags.append("a", again, unique=True)).version == 1
    await tags.append("a", [["disco://n1/ddfs/vol0/blob/a7/log-2$5a-1-2"]], unique=True)
    assert len((await tags.get("a")).urls) == 3
    # Two files that Disco's programs see as `a_b`.
    for real in ("a.b", "a%20b", "a.b"):
        named = f"disco://localhost/ddfs/name={real}/blob/b3-1/a_b$5a-1-2"
        await tags.append("a", [[named]], unique=True)
    assert len((await tags.get("a")).urls) == 5


@pytest.mark.parametrize(
    ("message", "golden"),
    [
        (
            SECRET,
            "834473616c744664696765737440",
        ),
        (
            CLAIM,
            "836174834473616c74466469676573744063616e6e",
        ),
        (
            Event(2, 1.5, "ann", "attribute", 0, "-a"),
            "8a02fb3ff800000000000063616e6e6961747472696275746500622d6100f46060",
        ),
        (
            TagHead(
                (Entry(("x",)), Segment("b", 3)),
                {"a": "v"},
                1.5,
                "ann",
                None,
                SECRET,
                (Event(1, 1.5, "ann", "append", 2),),
                True,
                8,
            ),
            (
                "8a82826165816178846173616203f4a161616176fb3ff800000000000063616e6ef6834473616c74"
                "4664696765737440818a01fb3ff800000000000063616e6e66617070656e64026000f46060f508f6"
            ),
        ),
        (
            Append((Entry(("x",)),), 1.5, None, CLAIM),
            (
                "8a66617070656e6481826165816178fb3ff8000000000000f6836174834473616c74466469676573"
                "744063616e6ef60000f460"
            ),
        ),
        (
            Replace((), 1.5, 7, CLAIM),
            (
                "8b677265706c61636580fb3ff800000000000007836174834473616c74466469676573744063616e"
                "6e60f6f4f46060"
            ),
        ),
        (
            DeleteTag(CLAIM, 7, 1.5, True),
            "856664656c657465836174834473616c74466469676573744063616e6e07fb3ff8000000000000f5",
        ),
        (
            Undelete(1.5, CLAIM),
            "8368756e64656c657465fb3ff8000000000000836174834473616c74466469676573744063616e6e",
        ),
        (
            EndQuarantine(3, 8),
            "8363656e640308",
        ),
        (
            SetAttribute("a", None, 1.5, CLAIM),
            (
                "85696174747269627574656161f6fb3ff8000000000000836174834473616c744664696765737440"
                "63616e6e"
            ),
        ),
        (
            SetToken(TokenKind.READ, SECRET, 1.5, CLAIM),
            (
                "8565746f6b656e6472656164834473616c744664696765737440fb3ff80000000000008361748344"
                "73616c74466469676573744063616e6e"
            ),
        ),
    ],
    ids=lambda value: type(value).__name__,
)
def test_wire_encoding_of_token_messages_is_unchanged(message, golden):
    assert encode(message).hex() == golden


def test_heads_and_actions_of_older_nodes_are_read():
    old_head = cbor2.dumps([[["e", ["x"]], ["s", "b", 3]], {"a": "v"}, 1.5])
    assert decode(old_head, TagHead) == TagHead((Entry(("x",)), Segment("b", 3)), {"a": "v"}, 1.5)
    old_replace = (
        "85677265706c61636580fb3ff800000000000007836174834473616c74466469676573744063616e6e"
    )
    assert decode(bytes.fromhex(old_replace), Replace) == Replace((), 1.5, 7, CLAIM)
    old_delete = cbor2.dumps(["delete"])
    verdict = TagKind().apply(TagHead(), 3, old_delete)
    assert isinstance(verdict, Change)
    assert verdict.content is None  # without a quarantine, of which they know nothing


@in_cluster()
async def test_a_change_that_is_repeated_late_does_not_undo_what_came_after_it(cluster):
    tags = cluster[0].storage.tags
    await tags.append("a", [["x"]])
    await tags.replace("a", [["y"]], op_id=("me", 1))
    await tags.set_attribute("a", "k", "old", op_id=("me", 2))
    await tags.set_token("a", TokenKind.READ, None, op_id=("me", 3))
    await tags.delete("a", op_id=("me", 4))
    await tags.append("a", [["z"]])
    await tags.set_attribute("a", "k", "new")
    others = cluster[1].storage.tags
    assert (await others.replace("a", [["y"]], op_id=("me", 1))).version == 2
    assert (await others.set_attribute("a", "k", "old", op_id=("me", 2))).version == 3
    await others.delete("a", op_id=("me", 4))
    tag = await others.get("a")
    assert (tag.urls, dict(tag.attrs), tag.version) == ((("z",),), {"k": "new"}, 7)
