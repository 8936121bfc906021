"""Resolves Disco's `dir://` and `disco://` URLs, which usually have no port.

Outputs of this cluster's jobs are read from this cluster. Any other such URL is assumed to belong
to a Disco cluster, and is read from its host at DISCO_PORT.
"""

import os
import re
from collections.abc import Iterable, Iterator
from urllib.parse import urlsplit

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound
from peerdisco_common.addresses import format_address
from peerdisco_common.rest.disco_urls import NO_NAME, blob_of, disco_blob_url
from peerdisco_common.rest.file_names import readable
from peerdisco_common.urls import BLOB, DIR, DISCO, blob_id

DISCO_PORT = "8989"
"""The port of Disco's nodes, unless the environment variable DISCO_PORT is set."""
INDEX_TIMEOUT_S = 30.0

_OUTPUT = re.compile(r"(dir|disco)://[^/]+/disco/[^/]+/[0-9a-f]{2}/(?P<job>[\w\-@:]+)/.+")


def expand_indexes(cluster: Cluster, entries: Iterable[list[str]]) -> Iterator[list[str]]:
    """Yield the entries, replacing each `dir://` index URL with the outputs that it lists.

    Raises BadInput if an index cannot be read.
    """
    for entry in entries:
        if entry and entry[0].startswith(DIR):
            yield from ([url] for _, url, _ in read_index(cluster, entry[0]))
        else:
            yield entry


def read_index(cluster: Cluster, url: str) -> list[tuple[int, str, int]]:
    """Read the index at a `dir://` URL, which lists task outputs.

    Returns the label (partition number), URL and size of each output. Raises BadInput if the index
    cannot be read.
    """
    from peerdisco.client.transport import web  # slow to import, and rarely needed

    try:
        if _is_own(cluster, url):
            with cluster.session.stream("GET", urlsplit(url).path) as response:
                text = response.read()
        else:
            with web.get(_disco_http_url(url), INDEX_TIMEOUT_S) as response:
                text = response.read()
        lines = (line.split() for line in text.decode().splitlines() if line)
        return [(int(label), location, int(size)) for label, location, size in lines]
    except (OSError, ValueError, NotFound) as error:
        raise BadInput(f"cannot read the index {url}: {error}") from error


def replica_http_urls(cluster: Cluster, entry: list[str]) -> list[str]:
    """Return the HTTP URLs of the replicas of a tag entry."""
    return [over_http(cluster, url) for url in readable(entry)]


def over_http(cluster: Cluster, url: str) -> str:
    """Return the HTTP URL of a blob or a Disco file. Any other URL is returned unchanged."""
    if url.startswith(BLOB):
        blob = blob_id(url)
        url = disco_blob_url("node", blob, blob + NO_NAME)
    if not (blob_of(url) or _is_own(cluster, url)):
        return _disco_http_url(url)
    scheme = "https" if cluster.session.target.fingerprint else "http"
    return f"{scheme}://{format_address(cluster.session.addresses[0])}{urlsplit(url).path}"


def _disco_http_url(url: str) -> str:
    """Return the HTTP URL at which a Disco node serves a file, or any other URL unchanged."""
    if not url.startswith((DIR, DISCO)):
        return url
    parts = urlsplit(url)
    port = "" if parts.port else f":{os.environ.get('DISCO_PORT', DISCO_PORT)}"
    return f"http://{parts.netloc}{port}{parts.path}"


def _is_own(cluster: Cluster, url: str) -> bool:
    """Return True if a URL has no port and names an output of one of this cluster's jobs."""
    output = _OUTPUT.fullmatch(url)
    if output is None or urlsplit(url).port:
        return False
    try:
        cluster.job(output["job"])
    except NotFound:
        return False
    return True
