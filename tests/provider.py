"""A small paid service on loopback, and a real nginx before it. Both log what they are asked."""

import json
import os
import shutil
import subprocess
import threading
import time
from bisect import bisect_left
from collections import Counter
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from peerdisco.host.free_ports import free_ports

NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
CONFIGURATION = """
daemon off; master_process off; pid {root}/pid; error_log {root}/errors crit;
events {{ worker_connections 1000; }}
http {{
    log_format calls '$msec $request_time $status $uri';
    access_log {root}/log calls;
    client_body_temp_path {root}; proxy_temp_path {root}; fastcgi_temp_path {root};
    uwsgi_temp_path {root}; scgi_temp_path {root};
    limit_req_zone $server_port zone=all:1m rate={rate}r/s;
    limit_req_status 429;
    server {{
        listen {host}:{port};
        location / {{ limit_req zone=all burst={rate} nodelay; proxy_pass {behind}; }}
    }}
}}
"""


class _Handler(BaseHTTPRequestHandler):
    """`/TEXT?s=SECONDS` responds with the text in upper case, unless `refuse` has a response."""

    def do_GET(self):
        url = urlsplit(self.path)
        self._respond(url.path[1:], url.path[1:].upper(), float(dict(parse_qsl(url.query))["s"]))

    def do_POST(self):
        text = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        text = text["messages"][0]["content"]
        label = "Positive." if "wonderful" in text or "happy" in text else "Negative."
        self._respond(text, json.dumps({"choices": [{"message": {"content": label}}]}), 0)

    def _respond(self, asked, body, seconds):
        server = self.server
        with server.lock:
            server.calls.append((time.monotonic(), asked))
            status, headers = server.refuse(asked) or (200, {})
            server.in_flight += 1
            server.most_in_flight = max(server.most_in_flight, server.in_flight)
        time.sleep(seconds)
        with server.lock:
            server.in_flight -= 1
        self.send_response(status)
        for name, value in {"Content-Type": "application/json", **headers}.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


class Provider(ThreadingHTTPServer):
    request_queue_size = 1000
    daemon_threads = False

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.lock = threading.Lock()
        self.calls = []
        self.in_flight = self.most_in_flight = 0
        self.refuse = lambda _: None

    @property
    def asked(self):
        return Counter(text for _, text in self.calls)

    def handle_error(self, *_):
        """Callers are killed in the middle of their requests."""


@contextmanager
def provider():
    with Provider() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@contextmanager
def nginx(root, behind, rate, host="127.0.0.1"):
    """Yield its URL, and a function that reads (start, end, status, text) of each request."""
    (port,) = free_ports(host, 1)
    root.mkdir()
    (root / "conf").write_text(
        CONFIGURATION.format(root=root, host=host, port=port, rate=rate, behind=behind)
    )

    def logged():
        rows = map(str.split, (root / "log").read_text().splitlines())
        return sorted(
            (float(at) - float(s), float(at), int(code), uri[1:]) for at, s, code, uri in rows
        )

    with subprocess.Popen([NGINX, "-c", root / "conf", "-e", root / "errors"]) as process:
        try:
            while not (root / "pid").exists():
                assert process.poll() is None, (root / "errors").read_text()
                time.sleep(0.02)
            yield f"http://{host}:{port}", logged
        finally:
            process.kill()


def most_within(moments, seconds):
    """The most of these sorted moments that lie within so many seconds."""
    return max(bisect_left(moments, at + seconds) - place for place, at in enumerate(moments))
