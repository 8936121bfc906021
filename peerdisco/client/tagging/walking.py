"""Traverses tags that refer to other tags, in order and without following cycles.

A tag may refer to any tag, including itself, directly or indirectly. Each function documents how
often it visits a tag. As in Disco, all tags in one tree are read with the same token.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound
from peerdisco.client.reused_answers import ask_once
from peerdisco.client.storage.entries import as_stored
from peerdisco.client.tagging.tagnames import canonizetag, istag, parse_tag
from peerdisco_common.urls import tag_name, tag_url

type Visit = tuple[tuple[str, ...], list[str], list[list[str]]]
"""A visited tag: its path from the root, the tags that it refers to, and its other entries."""


def expand(
    cluster: Cluster,
    urls: Iterable[str | Sequence[str]],
    *,
    token: str | None = None,
    ignore_missing: bool = False,
    ancestors: frozenset[str] = frozenset(),
) -> Iterator[list[str]]:
    """Yield replica lists, with tags replaced by their entries; cycles are skipped.

    A tag that is referred to several times is expanded each time.
    """
    for entry in urls:
        replicas = [entry] if isinstance(entry, str) else as_stored(entry)
        if not replicas:
            continue
        if not istag(replicas[0]):
            yield replicas
            continue
        tag = parse_tag(replicas)
        if tag.name in ancestors:
            continue
        inner_token = tag.token if tag.token is not None else token
        try:
            request = partial(cluster.tag, tag.name, token=inner_token)
            inner = ask_once((cluster.session, tag.name, inner_token), request).urls
        except NotFound:
            if not ignore_missing:
                raise
            continue
        yield from expand(
            cluster,
            inner,
            token=inner_token,
            ignore_missing=ignore_missing,
            ancestors=ancestors | {tag.name},
        )


def walk(
    cluster: Cluster,
    tag: str,
    *,
    token: str | None = None,
    ignore_missing: bool = True,
    ancestors: tuple[str, ...] = (),
) -> Iterator[Visit]:
    """Visit tags depth first, once for each path to them. A missing tag counts as empty."""
    path = (*ancestors, tag_url(tag))
    tags, blobs = _read_children(cluster, tag, token, ignore_missing=ignore_missing)
    yield path, tags, blobs
    for inner in tags:
        if inner not in path:
            yield from walk(
                cluster,
                tag_name(inner),
                token=token,
                ignore_missing=ignore_missing,
                ancestors=path,
            )


def find_tags(
    cluster: Cluster,
    tags: Iterable[str],
    *,
    token: str | None = None,
    ignore_missing: bool = True,
) -> Iterator[tuple[str, list[str], list[list[str]]]]:
    """Yield (tag, the tags that it refers to, its blobs) breadth first, once for each tag."""
    waiting = dict.fromkeys(map(tag_url, tags))
    seen = dict(waiting)
    while waiting:
        tag = next(iter(waiting))
        del waiting[tag]
        name = tag_name(tag)
        inner, blobs = _read_children(cluster, name, token, ignore_missing=ignore_missing)
        yield tag, inner, blobs
        fresh = dict.fromkeys(child for child in inner if child not in seen)
        seen |= fresh
        waiting |= fresh


def _read_children(
    cluster: Cluster, tag: str, token: str | None, *, ignore_missing: bool
) -> tuple[list[str], list[list[str]]]:
    """Read a tag, and return the tags that it refers to and its other entries."""
    try:
        urls = cluster.tag(tag, token=token).urls
    except NotFound:
        if not ignore_missing:
            raise
        return [], []
    tags = [canonizetag(entry) for entry in urls if entry and istag(entry[0])]
    return tags, [list(entry) for entry in urls if not (entry and istag(entry[0]))]
