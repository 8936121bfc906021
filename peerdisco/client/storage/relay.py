"""Serves blobs over HTTP on loopback, for libraries such as polars that read ranges of URLs.

These libraries cannot read from a node directly. They know neither the cluster's certificate nor
its token, and would not fail over if the node died. Each URL starts with a random secret, which
keeps out other users of this machine and expires when this process exits.
"""

import os
import re
import secrets
import shutil
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any
from urllib.parse import quote

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound, PeerdiscoError
from peerdisco.client.target import Target
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.file_names import file_name, is_file, printable_name, readable
from peerdisco_common.urls import blob_id

HOST = "127.0.0.1"
CLUSTERS_MAX = 64
REQUESTS_MAX, WAITING_MAX = 64, 1024
"""How many requests are served at a time, and how many more may wait."""
STALL_TIMEOUT_S = 300.0
PIECE_BYTES = 1 << 20

_PATH = re.compile(r"/([0-9a-f]{32})/(b3-[0-9a-f]{64})/.*")
_RANGE = re.compile(r"bytes=(?:([0-9]{1,18})-([0-9]{0,18})|-([0-9]{1,18}))")


def relayed_urls(cluster: Cluster, entries: Iterable[Sequence[str]]) -> list[str]:
    """Return a loopback URL for each tag entry. Raises BadInput if an entry is not a whole file."""
    paths = list(map(_path_of, entries))
    root = _relay_of(os.getpid()).root_of(cluster)
    _exempt_from_proxy()
    return [f"{root}/{path}" for path in paths]


def _exempt_from_proxy() -> None:
    """Add loopback to `no_proxy`, so that libraries do not send the secret URLs to a proxy.

    Only the environment affects all libraries. Both spellings of the variable are updated, because
    libraries differ in which they prefer.
    """
    if any(name.lower() in ("http_proxy", "all_proxy") for name in os.environ):
        names = [name for name in ("no_proxy", "NO_PROXY") if name in os.environ]
        for name in names or ["no_proxy"]:
            hosts = os.environ.get(name, "")
            if hosts.strip() != "*" and HOST not in map(str.strip, hosts.split(",")):
                os.environ[name] = f"{hosts},{HOST}".lstrip(",")


def _path_of(entry: Sequence[str]) -> str:
    file = file_name(entry)
    if file is None or not is_file(entry):
        raise BadInput(
            f"{file or entry[0][:100]} is not stored as a whole file, so it has no URL: read the "
            'tag with fsspec.open("ddfs://...") or with a job'
        )
    name = "/".join(part for part in file.name.split("/") if part not in ("", ".", ".."))
    return f"{blob_id(readable(entry)[0])}/{quote(printable_name(name), safe='/=')}"


@cache
def _relay_of(_process: int) -> _Relay:
    """Return the loopback HTTP server through which this process serves blobs.

    A forked child starts its own server, because it does not inherit the server's thread.
    """
    relay = _Relay()
    threading.Thread(target=relay.serve_forever, name="peerdisco-relay", daemon=True).start()
    return relay


class _Relay(ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = WAITING_MAX

    def __init__(self) -> None:
        super().__init__((HOST, 0), _Handler)
        self.clusters: BoundedDict[str, Cluster] = BoundedDict(CLUSTERS_MAX)
        self._secrets: BoundedDict[Target, str] = BoundedDict(CLUSTERS_MAX)
        self._turns = threading.Semaphore(REQUESTS_MAX)

    def root_of(self, cluster: Cluster) -> str:
        secret = self._secrets.get(cluster.session.target) or secrets.token_hex(16)
        self._secrets[cluster.session.target], self.clusters[secret] = secret, cluster
        return f"http://{HOST}:{self.server_address[1]}/{secret}"

    def process_request(self, request: Any, client_address: Any) -> None:
        self._turns.acquire()
        super().process_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        self._turns.release()
        super().shutdown_request(request)


class _Handler(BaseHTTPRequestHandler):
    server: _Relay
    timeout = STALL_TIMEOUT_S
    disable_nagle_algorithm = True
    error_message_format = "%(explain)s"
    error_content_type = "text/plain; charset=utf-8"

    def handle(self) -> None:
        # The reader has gone, or it sees that the body is shorter than its length.
        with suppress(OSError, PeerdiscoError):
            super().handle()

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        match = _PATH.fullmatch(self.path)
        if match is None or (cluster := self.server.clusters.get(match[1])) is None:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        try:
            size = cluster.blob_size(match[2])
        except PeerdiscoError as error:
            status = HTTPStatus.NOT_FOUND if isinstance(error, NotFound) else HTTPStatus.BAD_GATEWAY
            self.send_error(status, explain=str(error))
        else:
            self._send(cluster, match[2], size)

    def _send(self, cluster: Cluster, blob: str, size: int) -> None:
        start = 0
        stop = size
        if wanted := _RANGE.fullmatch(self.headers.get("Range", "")):
            first, last, suffix = wanted.groups()
            start = max(0, size - int(suffix)) if suffix else int(first)
            stop = min(size, int(last) + 1) if last else size
            if start >= stop:
                self.send_error(HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE)
                return
        self.send_response(HTTPStatus.PARTIAL_CONTENT if wanted else HTTPStatus.OK)
        if wanted:
            self.send_header("Content-Range", f"bytes {start}-{stop - 1}/{size}")
        self.send_header("Content-Length", str(stop - start))
        self.send_header("Accept-Ranges", "bytes")
        self.send_header("ETag", f'"{blob}"')
        self.end_headers()
        if self.command == "GET":
            with cluster.open_blob(blob, start=start, stop=stop) as file:
                shutil.copyfileobj(file, self.wfile, PIECE_BYTES)

    def log_message(self, *_: Any) -> None:
        """Suppress the request log, which would go to the program's standard error."""
