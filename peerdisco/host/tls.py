"""Mutual TLS 1.3 between peers: each proves possession of the key behind its node id."""

from __future__ import annotations

import ssl
from collections.abc import Mapping, Sequence
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.host.tls_contexts import context_of, peer_context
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

        chain = browser_chain(self._private_key, hosts)
        context = context_of(ssl.PROTOCOL_TLS_SERVER, chain, self._directory)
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

    def keys(self, hosts: Sequence[str] = ()) -> tuple[bytes, bytes]:
        """The authority's certificate, and this node's key with its certificate; both as PEM."""
        authority = authority_certificate(self._secret).public_bytes(Encoding.PEM)
        certificate = node_certificate(self._secret, self._private_key, hosts)
        chain = private_key_pem(self._private_key) + certificate.public_bytes(Encoding.PEM)
        return authority, chain

    def _context(self, protocol: ssl._SSLMethod, hosts: Sequence[str] = ()) -> ssl.SSLContext:
        return peer_context(protocol, *self.keys(hosts), self._directory)
