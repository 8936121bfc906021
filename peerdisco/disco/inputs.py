"""Rewrites the inputs of a job whose meaning in Disco differs from that in peerdisco."""

from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound, Refused
from peerdisco.client.tagging.tagnames import istag, parse_tag
from peerdisco.client.tagging.walking import expand
from peerdisco.client.warnings import warn
from peerdisco.disco.util import listify
from peerdisco.disco.worker.files import nothing
from peerdisco_common.urls import RAW

EMPTY = "empty"
"""The scheme of an input without entries, which is what `raw://` alone means in Disco."""


def with_literal_raw(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Escape the `raw://` inputs in a job's arguments, since Disco did not percent-decode them."""
    inputs = list(map(literal_raw, listify(arguments["input"])))
    if not any(entry in (RAW, [RAW]) for entry in inputs):
        return {**arguments, "input": inputs}
    return {
        **arguments,
        "input": [f"{EMPTY}://" if entry in (RAW, [RAW]) else entry for entry in inputs],
        "schemes": {EMPTY: nothing, **(arguments["schemes"] or {})},
    }


def literal_raw(entry: Any) -> Any:
    """Escape the `raw://` URLs in an input, so that percent-decoding restores their text."""
    if isinstance(entry, str):
        return entry.replace("%", "%25") if entry.startswith(RAW) else entry
    return list(map(literal_raw, entry)) if type(entry) in (list, tuple) else entry


def without_dead_links(cluster: Callable[[], Cluster], inputs: list[Any]) -> list[Any]:
    """Replace each input tag that links to a deleted tag with the entries that can be reached."""
    return [kept for entry in inputs for kept in _reachable(cluster, entry)]


def _reachable(cluster: Callable[[], Cluster], entry: Any) -> list[Any]:
    url = entry[0] if isinstance(entry, list) and entry else entry
    if not (isinstance(url, str) and istag(url)) or parse_tag(url).token is not None:
        return [entry]
    with suppress(Refused):  # the tag is missing or protected; submitting the job handles both
        cluster().attributes(parse_tag(url).name)
        try:
            deque(expand(cluster(), [url]), maxlen=0)
        except NotFound as error:
            reachable = list(expand(cluster(), [url], ignore_missing=True))
            warn(f"{url} links to a tag that does not exist, which is skipped: {error}")
            return reachable
    return [entry]
