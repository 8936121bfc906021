"""Disco's URLs of outputs, which have no port: a cluster that has their job is asked itself.

Those of other jobs are taken for a Disco's, at the port that `served` knows.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from urllib.parse import urlsplit

from peerdisco.addresses import format_address
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound
from peerdisco_common.urls import BLOB, DIR, DISCO, blob_id
from peerdisco_webui.rest.disco_urls import NO_NAME, blob_of, disco_blob_url
from peerdisco_webui.rest.file_names import readable

DISCO_PORT = "8989"
"""Where Disco's nodes listen, unless the environment has DISCO_PORT."""
INDEX_TIMEOUT_S = 30.0

_OUTPUT = re.compile(r"(dir|disco)://[^/]+/disco/[^/]+/[0-9a-f]{2}/(?P<job>[\w\-@:]+)/.+")


def unfolded(cluster: Cluster, entries: Iterable[list[str]]) -> Iterator[list[str]]:
    """The same entries, with what an index lists in its place. Raises BadInput."""
    for entry in entries:
        if entry and entry[0].startswith(DIR):
            yield from ([url] for _, url, _ in read_index(cluster, entry[0]))
        else:
            yield entry


def read_index(cluster: Cluster, url: str) -> list[tuple[int, str, int]]:
    """The label, URL and size of each output that a `dir://` URL lists. Raises BadInput."""
    from peerdisco.client.transport.web import open_web  # few programs need what reads the web

    try:
        if _is_own(cluster, url):
            with cluster.session.stream("GET", urlsplit(url).path) as answer:
                text = answer.read()
        else:
            with open_web(served(url), INDEX_TIMEOUT_S) as answer:
                text = answer.read()
        lines = (line.split() for line in text.decode().splitlines() if line)
        return [(int(label), place, int(size)) for label, place, size in lines]
    except (OSError, ValueError, NotFound) as error:
        raise BadInput(f"cannot read the index {url}: {error}") from error


def resolved(cluster: Cluster, entry: list[str]) -> list[str]:
    """Where HTTP has the replicas of an entry."""
    return [over_http(cluster, url) for url in readable(entry)]


def over_http(cluster: Cluster, url: str) -> str:
    """Where HTTP has a blob or a file of Disco's; any other URL as it is."""
    if url.startswith(BLOB):
        blob = blob_id(url)
        url = disco_blob_url("node", blob, blob + NO_NAME)
    if not (blob_of(url) or _is_own(cluster, url)):
        return served(url)
    scheme = "https" if cluster.session.target.fingerprint else "http"
    return f"{scheme}://{format_address(cluster.session.addresses[0])}{urlsplit(url).path}"


def served(url: str) -> str:
    """The URL under which Disco's nodes serve a file of theirs; any other URL as it is."""
    if not url.startswith((DIR, DISCO)):
        return url
    parts = urlsplit(url)
    port = "" if parts.port else f":{os.environ.get('DISCO_PORT', DISCO_PORT)}"
    return f"http://{parts.netloc}{port}{parts.path}"


def _is_own(cluster: Cluster, url: str) -> bool:
    """Whether a URL without a port names an output of a job of this cluster."""
    output = _OUTPUT.fullmatch(url)
    if output is None or urlsplit(url).port:
        return False
    try:
        cluster.real.job(output["job"])
    except NotFound:
        return False
    return True
