"""Mutual TLS 1.3 between peers: each proves possession of the key behind its node id."""

from __future__ import annotations

import contextlib
import os
import ssl
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.security.certificates import (
    authority_certificate,
    browser_chain,
    certificate_node_id,
    node_certificate,
    private_key_pem,
)
from peerdisco.security.names import ANY_NODE
from peerdisco.security.secrets import ClusterSecret
from peerdisco_common.bounded import BoundedDict

IDENTITIES_MAX = 4096


class MutualTls:
    """The TransportSecurity of real nodes.

    `directory` is for the short-lived file with the private key; by default the temporary one.
    """

    def __init__(self, secret: bytes, private_key: bytes, directory: Path | None = None) -> None:
        self._secret = ClusterSecret(secret)
        self._private_key = private_key
        self._directory = directory
        self._identities: BoundedDict[bytes, str | None] = BoundedDict(IDENTITIES_MAX)

    def server_context(self) -> ssl.SSLContext:
        """The peer port's context. It also accepts callers without a certificate."""
        context = self._context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_OPTIONAL
        return context

    def client_context(self) -> ssl.SSLContext:
        """The context for calling peers; the server host name must name the intended node."""
        return self._context(ssl.PROTOCOL_TLS_CLIENT)

    def browser_context(self, hosts: Sequence[str]) -> ssl.SSLContext:
        """The client port's context. Clients authenticate by tokens, not by certificates.

        peerdisco's own clients ask for `ANY_NODE` and check the cluster's authority. Browsers
        cannot do that, and get a certificate of a common kind.
        """
        ours = self._context(ssl.PROTOCOL_TLS_SERVER, hosts)

        def choose(connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
            if name == ANY_NODE:
                connection.context = ours

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        self._load(context, browser_chain(self._private_key, hosts))
        context.sni_callback = choose
        return context

    def request_headers(self, server: str) -> Mapping[str, str]:
        """No headers: certificates identify nodes."""
        del server
        return {}

    def identify(self, headers: Mapping[str, str], connection: ssl.SSLObject | None) -> str | None:
        del headers
        certificate = connection.getpeercert(binary_form=True) if connection else None
        if certificate is None:
            return None
        if certificate not in self._identities:
            self._identities[certificate] = certificate_node_id(certificate)
        return self._identities[certificate]

    def _context(self, protocol: ssl._SSLMethod, hosts: Sequence[str] = ()) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        authority = authority_certificate(self._secret).public_bytes(Encoding.PEM)
        context.load_verify_locations(cadata=authority.decode())
        certificate = node_certificate(self._secret, self._private_key, hosts)
        chain = private_key_pem(self._private_key) + certificate.public_bytes(Encoding.PEM)
        self._load(context, chain)
        return context

    def _load(self, context: ssl.SSLContext, chain: bytes) -> None:
        with _private_file(self._directory, chain) as path:
            context.load_cert_chain(path)


@contextlib.contextmanager
def _private_file(directory: Path | None, content: bytes) -> Iterator[Path]:
    """A file that only this user may read, for the moment in which OpenSSL loads it."""
    descriptor, name = tempfile.mkstemp(prefix="peerdisco-", dir=directory)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
        yield Path(name)
    finally:
        Path(name).unlink()
