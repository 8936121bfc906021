"""A package index on loopback that wants a password, for the wheels in a folder."""

import base64
import hashlib
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

USER, PASSWORD = "index-user", "open-sesame-42"


@contextmanager
def private_index(*folders):
    """Yields its `url`, that with the `login`, and the paths that were `asked` for."""
    asked = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            pair = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
            if self.headers["Authorization"] != f"Basic {pair}":
                return self.answer(401)
            kind, name = self.path.strip("/").split("/")
            pattern = name if kind == "files" else f"{name.replace('-', '_')}-*"
            files = [file for folder in folders for file in folder.glob(pattern)]
            if not files:
                return self.answer(404)
            if kind == "files":
                return self.answer(200, files[0].read_bytes())
            digests = {one.name: hashlib.sha256(one.read_bytes()).hexdigest() for one in files}
            links = (f'<a href="/files/{n}#sha256={one}">{n}</a>' for n, one in digests.items())
            return self.answer(200, "".join(links).encode())

        do_HEAD = do_GET  # noqa: N815

        def answer(self, status, body=b""):
            self.send_response(status)
            self.send_header("Content-Type", "text/html")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.handle_error = lambda *_: None  # uv hangs up once it has a wheel's metadata
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        site = f"127.0.0.1:{server.server_port}/simple"
        try:
            login = f"http://{USER}:{PASSWORD}@{site}"
            yield SimpleNamespace(url=f"http://{site}", login=login, asked=asked)
        finally:
            server.shutdown()
            thread.join()
