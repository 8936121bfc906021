"""Implements mutual TLS 1.3, in which each peer proves that it holds the key behind its node ID."""

import ssl
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import override

from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.host.tls_contexts import create_context, create_peer_context
from peerdisco.machine import TransportSecurity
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


class MutualTls(TransportSecurity):
    """Authenticates real nodes to each other with mutual TLS.

    Args:
        secret: The cluster secret, from which the certificate authority is derived.
        directory: Where the private key is briefly written so that OpenSSL can load it. The default
            is the system's temporary directory.
    """

    def __init__(self, secret: bytes, private_key: bytes, directory: Path | None = None) -> None:
        self._secret = ClusterSecret(secret)
        self._private_key = private_key
        self._directory = directory
        self._identities: BoundedDict[bytes, str | None] = BoundedDict(IDENTITIES_MAX)

    def server_context(self) -> ssl.SSLContext:
        """Return the TLS context for accepting connections from other nodes.

        It also accepts callers without a certificate, such as nodes that are joining.
        """
        context = self._context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_OPTIONAL
        return context

    def client_context(self) -> ssl.SSLContext:
        """Return the TLS context for connecting to other nodes, which verifies their host names."""
        return self._context(ssl.PROTOCOL_TLS_CLIENT)

    def browser_context(self, hosts: Sequence[str]) -> ssl.SSLContext:
        """Return the TLS context for serving clients, which use tokens instead of certificates.

        peerdisco's own clients request the server name `ANY_NODE`, and receive a certificate from
        the cluster's authority. All other clients receive a certificate of a type that browsers
        support.
        """
        cluster_context = self._context(ssl.PROTOCOL_TLS_SERVER, hosts)

        def select_context(connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
            if name == ANY_NODE:
                connection.context = cluster_context

        chain = browser_chain(self._private_key, hosts)
        context = create_context(ssl.PROTOCOL_TLS_SERVER, chain, self._directory)
        context.sni_callback = select_context
        return context

    @override
    def request_headers(self, server: str) -> Mapping[str, str]:
        """Return no HTTP headers, because this node's TLS certificate already identifies it."""
        return {}

    @override
    def identify(self, headers: Mapping[str, str], connection: ssl.SSLObject | None) -> str | None:
        certificate = connection.getpeercert(binary_form=True) if connection else None
        if certificate is None:
            return None
        if certificate not in self._identities:
            self._identities[certificate] = certificate_node_id(certificate)
        return self._identities[certificate]

    def keys(self, hosts: Sequence[str] = ()) -> tuple[bytes, bytes]:
        """Return the authority's certificate, and this node's key and certificate, both as PEM."""
        authority = authority_certificate(self._secret).public_bytes(Encoding.PEM)
        certificate = node_certificate(self._secret, self._private_key, hosts)
        chain = private_key_pem(self._private_key) + certificate.public_bytes(Encoding.PEM)
        return authority, chain

    def _context(self, protocol: ssl._SSLMethod, hosts: Sequence[str] = ()) -> ssl.SSLContext:
        return create_peer_context(protocol, *self.keys(hosts), self._directory)
