"""A package index on loopback that wants a password, for the wheels in a folder; and a proxy."""

import base64
import datetime as dt
import hashlib
import ipaddress
import select
import socket
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

USER, PASSWORD = "index-user", "open-sesame-42"
BEHIND_PROXY = "index.invalid"
"""Only the proxy knows this name."""


@contextmanager
def private_index(*folders, tls=None):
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

    with _serving(Handler, tls) as port:
        scheme, site = "https" if tls else "http", f"127.0.0.1:{port}/simple"
        login = f"{scheme}://{USER}:{PASSWORD}@{site}"
        yield SimpleNamespace(url=f"{scheme}://{site}", login=login, asked=asked)


@contextmanager
def proxy():
    """Yields the `host:port` of a proxy that leads to the loopback ports of `BEHIND_PROXY`."""

    class Handler(BaseHTTPRequestHandler):
        def do_CONNECT(self):
            host, _, port = self.path.partition(":")
            if host != BEHIND_PROXY:
                return self.send_error(403)
            with socket.create_connection(("127.0.0.1", int(port))) as index:
                self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                other = {index: self.connection, self.connection: index}
                while data := (ready := select.select(other, [], [])[0][0]).recv(1 << 16):
                    other[ready].sendall(data)
            return None

        def log_message(self, *_):
            pass

    with _serving(Handler) as port:
        yield f"127.0.0.1:{port}"


def write_certificates(folder):
    """Write `authority.pem`, and `own.pem` with a key and a certificate for servers and clients."""
    authority, own = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    pem, now = serialization.Encoding.PEM, dt.datetime.now(dt.UTC)

    def signed(subject, key, extension):
        names = (x509.Name.from_rfc4514_string(f"CN={one}") for one in (folder.name, subject))
        span = now - dt.timedelta(days=1), now + dt.timedelta(days=1)
        made = x509.CertificateBuilder(*names, key.public_key(), x509.random_serial_number(), *span)
        return made.add_extension(extension, False).sign(authority, hashes.SHA256())

    folder.mkdir()
    hosts = [x509.IPAddress(ipaddress.ip_address("127.0.0.1")), x509.DNSName(BEHIND_PROXY)]
    root = signed(folder.name, authority, x509.BasicConstraints(True, None))
    leaf = signed("index", own, x509.SubjectAlternativeName(hosts))
    key = own.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "authority.pem").write_bytes(root.public_bytes(pem))
    (folder / "own.pem").write_bytes(key + leaf.public_bytes(pem))


def server_context(folder, *, checks_clients=False):
    """For an index with the certificates in a folder."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "own.pem")
    if checks_clients:
        context.load_verify_locations(folder / "authority.pem")
        context.verify_mode = ssl.CERT_REQUIRED
    return context


@contextmanager
def _serving(handler, tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.handle_error = lambda *_: None  # uv hangs up once it has a wheel's metadata
        if tls:
            server.socket = tls.wrap_socket(server.socket, True, do_handshake_on_connect=False)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()
