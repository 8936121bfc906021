"""Authenticates simulated nodes to each other without TLS.

TLS is not used because its randomness would make runs impossible to replay.

A caller sends its node ID with a MAC whose key is derived from the cluster secret, so only members
can produce a valid MAC. The caller also names the node that it wants to reach, and no other node
responds, just as no other node would have the right certificate under TLS. Unlike TLS, this scheme
does not bind the proof to the connection. Only runs with real TLS test that.
"""

import functools
import hashlib
import hmac
import ssl
from collections.abc import Mapping, Sequence
from typing import override

from peerdisco.machine import TransportSecurity
from peerdisco.security.certificates import host_name
from peerdisco.security.names import ANY_NODE
from peerdisco.security.secrets import ClusterSecret, node_id_of_private

NODE_HEADER = "X-Peerdisco-Node"
PROOF_HEADER = "X-Peerdisco-Proof"
SERVER_HEADER = "X-Peerdisco-Server"
PROOFS_MAX = 1024


class PlaintextSecurity(TransportSecurity):
    """The `peerdisco.machine.TransportSecurity` of simulated nodes."""

    def __init__(self, secret: bytes, private_key: bytes) -> None:
        self._key = ClusterSecret(secret).plaintext_key
        self._me = node = node_id_of_private(private_key)
        self._proof = functools.lru_cache(PROOFS_MAX)(self._prove)
        self._headers = {NODE_HEADER: node, PROOF_HEADER: self._proof(node)}

    def server_context(self) -> ssl.SSLContext | None:
        return None

    def client_context(self) -> ssl.SSLContext | None:
        return None

    def browser_context(self, hosts: Sequence[str]) -> ssl.SSLContext | None:
        """Return no context: simulated nodes serve plaintext."""

    def request_headers(self, server: str) -> Mapping[str, str]:
        """Return the HTTP headers that authenticate this node to the node `server`.

        They contain this node's ID, a proof of its membership, and the name of the intended server.
        """
        return {**self._headers, SERVER_HEADER: server}

    @override
    def identify(self, headers: Mapping[str, str], connection: ssl.SSLObject | None) -> str | None:
        """Authenticate a request, and return the ID of the node that sent it.

        Returns None if the proof of membership is invalid, or if the request was meant for another
        node.
        """
        if headers.get(SERVER_HEADER) not in (host_name(self._me), ANY_NODE):
            return None
        node = headers.get(NODE_HEADER, "")
        proof = headers.get(PROOF_HEADER, "")
        if not hmac.compare_digest(proof.encode(), self._proof(node).encode()):
            return None
        return node

    def _prove(self, node: str) -> str:
        return hmac.new(self._key, node.encode(), hashlib.sha256).hexdigest()
