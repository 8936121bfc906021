"""Tags as a program sees them: the half of `DDFS` that moves no bytes.

What takes a tag takes all that `tagnames.py` understands. The methods have Disco's names.
"""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

import msgspec

from peerdisco.client.errors import BadInput, NotFound, TokenNeeded, Unavailable
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.tagging.tagnames import TagLike, TagRef, default_token, parse_tag
from peerdisco.client.tagging.walking import Visit, expand, find_tags, walk
from peerdisco_common.urls import TAG
from peerdisco_webui.rest.disco_urls import as_disco
from peerdisco_webui.rest.messages import TagHistory, TagTokenKind, TagView

LIST_PAGE = 10_000
"""Names asked for at a time."""
STEP_BYTES_MAX = 30 << 20
"""Entries that are sent at a time; a node takes 32 MiB."""
TOKENS = {"ddfs:read-token": TagTokenKind.READ, "ddfs:write-token": TagTokenKind.WRITE}
"""Attributes that set the tokens, as in Disco."""
URLS = "ddfs:urls"
"""Attribute that contains the entries; read-only."""

Urls = Iterable[str | Sequence[str]]
"""Entries of a tag: a URL, or the URLs of the replicas of one thing."""


class Tag(TagView, frozen=True, kw_only=True):
    """A tag, whose fields Disco's programs may look up by the names that they know."""

    def __getitem__(self, key: str) -> object:
        """One of `urls`, `user-data`, `id`, `last-modified`."""
        return as_disco(self)[key]


class TagMethods:
    """The methods about tags; `DDFS` adds those about blobs, and documents the arguments."""

    def __init__(self, peer: Peer = None, *, token: str | None = None, master: Peer = None) -> None:
        self.cluster = connect(peer or master)
        self._token = token

    def tag(
        self,
        tag: TagLike,
        urls: Urls,
        token: str | None = None,
        *,
        update: bool = False,
        delayed: bool = False,
        if_version: int | None = None,
        replicas: int | None = None,
    ) -> TagView:
        """Put URLs in front of a tag; with `update` only those that it lacks.

        With `if_version` it is refused unless that is the tag's version (0: none). `replicas` is
        explained at `DDFS.push`. `delayed` has no effect: changes are always batched.

        More than 30 MiB of URLs go in several steps; when one fails, those before it stay.
        """
        ref = parse_tag(tag)
        append = partial(
            self.cluster.append,
            ref.name,
            unique=update,
            delayed=delayed,
            replicas=replicas,
            token=self.write_token(ref, token),
        )
        steps = _steps(replica_lists(urls))
        if not update:
            steps.reverse()  # each is put in front of the one before
        *before, last = steps
        for step in before:
            version = append(step, if_version=if_version, brief=True).version
            if_version = None if if_version is None else version
        return append(last, if_version=if_version)

    def put(
        self,
        tag: TagLike,
        urls: Urls,
        token: str | None = None,
        *,
        if_version: int | None = None,
    ) -> TagView:
        """Replace all URLs of a tag; with `if_version` only if that is its version (0: none)."""
        ref = parse_tag(tag)
        return self.cluster.replace(
            ref.name,
            replica_lists(urls),
            if_version=if_version,
            token=self.write_token(ref, token),
        )

    def get(self, tag: TagLike, token: str | None = None) -> Tag:
        """The tag itself."""
        ref = parse_tag(tag)
        view = self.cluster.tag(ref.name, token=self.read_token(ref, token))
        return msgspec.convert(view, Tag, from_attributes=True)

    def history(self, tag: TagLike, *, token: str | None = None) -> TagHistory:
        """The last changes of a tag: when, who, what."""
        ref = parse_tag(tag)
        return self.cluster.tag_history(ref.name, token=self.read_token(ref, token))

    def urls(self, tag: TagLike, token: str | None = None) -> list[list[str]]:
        """The entries of a tag as they are, newest first."""
        return [list(replicas) for replicas in self.get(tag, token=token).urls]

    def blobs(
        self, tag: TagLike, ignore_missing: bool = True, token: str | None = None
    ) -> list[list[str]]:
        """The entries of a tag and of all tags that it names, newest first.

        With `ignore_missing` tags that do not exist have none, else they raise NotFound.
        """
        try:
            view = self.get(tag, token)
        except NotFound:
            if not ignore_missing:
                raise
            return []
        proof = self.read_token(parse_tag(tag), token)
        return self.blobs_of(view, ignore_missing=ignore_missing, token=proof)

    def blobs_of(
        self, view: TagView, *, ignore_missing: bool = True, token: str | None = None
    ) -> list[list[str]]:
        """Like `blobs`, of a tag that was read already."""
        return list(
            expand(
                self.cluster,
                view.urls,
                token=self.read_token(TagRef(view.name), token),
                ignore_missing=ignore_missing,
                above=frozenset([view.name]),
            )
        )

    def walk(
        self, tag: TagLike, ignore_missing: bool = True, token: str | None = None
    ) -> Iterator[Visit]:
        """(tags from the root to this one, the tags it names, its blobs), depth first."""
        ref = parse_tag(tag)
        proof = self.read_token(ref, token)
        return walk(self.cluster, ref.name, token=proof, ignore_missing=ignore_missing)

    def findtags(
        self, tags: TagLike, ignore_missing: bool = True, token: str | None = None
    ) -> Iterator[tuple[str, builtins.list[str], builtins.list[builtins.list[str]]]]:
        """(tag, the tags it names, its blobs) of all tags that can be reached, each once."""
        refs = [parse_tag(tag) for tag in ([tags] if isinstance(tags, str) else tags)]
        proof = self.read_token(refs[0], token) if refs else None
        names = [ref.name for ref in refs]
        return find_tags(self.cluster, names, token=proof, ignore_missing=ignore_missing)

    def list(
        self, prefix: str = "", *, partial_ok: bool = False, deleted: bool = False
    ) -> Iterator[str]:
        """Names of tags that begin with a prefix, in order; or of those that `undelete` knows.

        Raises Unavailable at the end when a part of the key space did not respond, so that a short
        list never looks complete, unless `partial_ok` accepts that.
        """
        after, missing = "", 0
        while True:
            page = self.cluster.tags(prefix=prefix, after=after, limit=LIST_PAGE, deleted=deleted)
            missing = max(missing, page.missing)
            yield from page.names
            if not (after := page.next):
                break
        if missing and not partial_ok:
            raise Unavailable(
                f"the nodes that store {missing} of the 4096 key partitions do not "
                "respond, so names may be missing"
            )

    def exists(self, tag: TagLike, *, token: str | None = None) -> bool:
        """Whether there is such a tag, also one that needs a token we do not have."""
        try:
            self.attrs(tag, token=token)
        except NotFound:
            return False
        except TokenNeeded:
            return True
        return True

    def delete(self, tag: TagLike, token: str | None = None, *, now: bool = False) -> None:
        """Delete a tag, if it exists.

        It can be restored for a week, unless the cluster is configured otherwise or a new tag takes
        its name. After that, or at once with `now`, garbage collection deletes its blobs, except
        those that another tag refers to.
        """
        ref = parse_tag(tag)
        self.cluster.delete_tag(ref.name, now=now, token=self.write_token(ref, token))

    def undelete(self, tag: TagLike, *, token: str | None = None) -> TagView:
        """Bring a deleted tag back: entries, attributes, tokens, owner and history.

        Raises NotFound when it never existed or is permanently deleted, and Refused when a tag
        of its name exists.
        """
        ref = parse_tag(tag)
        return self.cluster.undelete_tag(ref.name, token=self.write_token(ref, token))

    def attrs(self, tag: TagLike, token: str | None = None) -> dict[str, str]:
        """All attributes of a tag."""
        ref = parse_tag(tag)
        return self.cluster.attributes(ref.name, token=self.read_token(ref, token))

    def getattr(
        self, tag: TagLike, attribute: str, token: str | None = None
    ) -> str | builtins.list[builtins.list[str]] | None:
        """One attribute of a tag; `ddfs:urls` is its entries.

        `ddfs:read-token` and `ddfs:write-token` are its tokens, None where there is none. Raises
        NotFound for other attributes that are not set.
        """
        if attribute == URLS:
            return self.urls(tag, token=token)
        if attribute in TOKENS:
            ref = parse_tag(tag)
            proof = self._proof(ref, token, write=TOKENS[attribute] is TagTokenKind.WRITE)
            return self.cluster.token(ref.name, TOKENS[attribute], token=proof)
        attributes = self.attrs(tag, token=token)
        if attribute not in attributes:
            raise NotFound(404, f"tag {parse_tag(tag).name} has no attribute {attribute}")
        return attributes[attribute]

    def setattr(self, tag: TagLike, attribute: str, value: str, token: str | None = None) -> None:
        """Set an attribute of a tag; `ddfs:read-token` and `ddfs:write-token` are its tokens."""
        _check_settable(attribute)
        ref = parse_tag(tag)
        proof = self.write_token(ref, token)
        if attribute in TOKENS:
            self.cluster.set_token(ref.name, TOKENS[attribute], value, token=proof)
        else:
            self.cluster.set_attribute(ref.name, attribute, value, token=proof)

    def delattr(self, tag: TagLike, attribute: str, token: str | None = None) -> None:
        """Delete an attribute of a tag, or remove one of its tokens."""
        _check_settable(attribute)
        ref = parse_tag(tag)
        proof = self.write_token(ref, token)
        if attribute in TOKENS:
            self.cluster.set_token(ref.name, TOKENS[attribute], None, token=proof)
        else:
            self.cluster.delete_attribute(ref.name, attribute, token=proof)

    def read_token(self, ref: TagRef, token: str | None) -> str | None:
        """The token that a read of this tag sends."""
        return self._proof(ref, token, write=False)

    def write_token(self, ref: TagRef, token: str | None) -> str | None:
        """The token that a change of this tag sends."""
        return self._proof(ref, token, write=True)

    def _proof(self, ref: TagRef, token: str | None, *, write: bool) -> str | None:
        for candidate in (token, ref.token, self._token):
            if candidate is not None:
                return candidate
        return default_token(write=write)


def replica_lists(urls: Urls) -> list[list[str]]:
    """Entries as lists of URLs; a tag's token in one of them does not go along."""
    entries = [urls] if isinstance(urls, str) else urls
    lists = [[entry] if isinstance(entry, str) else list(entry) for entry in entries]
    return [[_public(url) for url in replicas] for replicas in lists]


def _check_settable(attribute: str) -> None:
    """Raises BadInput for the one that is read here and changed by other methods."""
    if attribute == URLS:
        raise BadInput(f"{URLS} is read-only; use `put` to replace the URLs of a tag")


def _steps(entries: list[list[str]]) -> list[list[list[str]]]:
    """Entries in order, in groups that a request can hold; at least one group."""
    steps: list[list[list[str]]] = [[]]
    size = 0
    for entry in entries:
        length = len(msgspec.json.encode(entry)) + 1
        if steps[-1] and size + length > STEP_BYTES_MAX:
            steps.append([])
            size = 0
        steps[-1].append(entry)
        size += length
    return steps


def _public(url: str) -> str:
    return TAG + parse_tag(url).name if url.startswith(TAG) else url
