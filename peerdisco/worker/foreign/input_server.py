"""A local HTTP server that serves a task's inputs to a worker in another language.

It listens on the loopback interface, and takes the place of Disco's master for that worker.

Workers expect one at the port that TASK names. It serves the files of one directory to whoever
knows its secret path, whole or in part, and ends with the task. Only the users of this process and
of the worker are served.
"""

import re
import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import quote, unquote, urlsplit

from peerdisco.worker.process.subprocesses import READ_BYTES
from peerdisco_common.urls import FILE

_RANGE = re.compile(r"bytes=([0-9]+)-([0-9]*)")


def file_url(path: Path) -> str:
    """Return a file's URL with minimal escaping, since many workers do not decode them."""
    return FILE + quote(str(path), safe="/@:+=,~")


class InputServer(ThreadingHTTPServer):
    """Serves the files of a directory on 127.0.0.1.

    Args:
        other_users: Users that are served in addition to this process's own.

    Attributes:
        address: The base URL of the files.
    """

    daemon_threads = True

    def __init__(self, directory: Path, *other_users: int) -> None:
        from peerdisco.security.socket_owner import (  # imported late: few tasks need it
            SocketOwners,
            kernel_reports_users,
        )

        super().__init__(("127.0.0.1", 0), _Handler)
        self._socket_owners = SocketOwners(*other_users)
        self._is_known = kernel_reports_users(self._socket_owners.from_own_user)
        self.directory = directory
        self.port = self.server_address[1]
        self.prefix = f"/{secrets.token_hex(16)}/"
        self.address = f"http://127.0.0.1:{self.port}{self.prefix}"

    def verify_request(self, request: Any, client_address: Any) -> bool:
        """Accept a connection only if it comes from one of the allowed local users.

        The secret URL is not enough, because any user can see URLs in a worker's command line.

        Where the kernel does not report a socket's owner, only the secret path protects the files.
        """
        ends = client_address, request.getsockname()
        return not self._is_known or self._socket_owners.from_own_user(*ends)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print a request's error, unless the worker has merely closed the connection.

        Printed lines become job events, so harmless errors are left out.
        """
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)

    def server_close(self) -> None:
        super().server_close()
        self._socket_owners.close()

    def file(self, path: str) -> Path | None:
        """Return the served file that a request path names, or None if there is no such file."""
        name = unquote(urlsplit(path).path).removeprefix(self.prefix)
        is_ours = path.startswith(self.prefix) and name not in ("", ".", "..") and "/" not in name
        served = self.directory / name
        return served if is_ours and "\0" not in name and served.is_file() else None


@contextmanager
def serving(directory: Path, *other_users: int) -> Iterator[InputServer]:
    """Serve a directory's files in a thread while the block runs."""
    with InputServer(directory, *other_users) as server:
        thread = Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


class _Handler(BaseHTTPRequestHandler):
    server: InputServer
    timeout = 600

    def do_GET(self) -> None:
        file = self.server.file(self.path)
        if file is None:
            self.send_error(HTTPStatus.NOT_FOUND, "no such input of this task")
            return
        size = file.stat().st_size
        # Disco's workers always ask for a range, and take the 416 of an empty file for a failure.
        wanted = _RANGE.fullmatch(self.headers.get("Range", "")) if size else None
        start = int(wanted[1]) if wanted else 0
        stop = min(int(wanted[2]) + 1, size) if wanted and wanted[2] else size
        if wanted and start >= size:
            self.send_response(HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE)
            self.send_header("Content-Range", f"bytes */{size}")
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        self.send_response(HTTPStatus.PARTIAL_CONTENT if wanted else HTTPStatus.OK)
        if wanted:
            self.send_header("Content-Range", f"bytes {start}-{stop - 1}/{size}")
        self.send_header("Accept-Ranges", "bytes")
        self.send_header("Content-Type", "application/octet-stream")
        self.send_header("Content-Length", str(max(0, stop - start)))
        self.end_headers()
        if self.command != "HEAD":
            with file.open("rb") as source:
                source.seek(start)
                for place in range(start, stop, READ_BYTES):
                    self.wfile.write(source.read(min(READ_BYTES, stop - place)))

    do_HEAD = do_GET  # noqa: N815 - the base class's name

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class's name
        """Requests are not logged."""
