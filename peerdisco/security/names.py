"""The names of nodes and clusters. Clients check these, so this needs no `cryptography`."""

from __future__ import annotations

import base64
import hashlib

ANY_NODE = "node.peerdisco"
"""A host name in every node's certificate."""

_FINGERPRINT_BYTES = 15


def fingerprint(certificate: bytes) -> str:
    """120 bits of the SHA-256 of a DER certificate in base32: what tokens carry."""
    return base32(hashlib.sha256(certificate).digest()[:_FINGERPRINT_BYTES])


def base32(data: bytes) -> str:
    """Lower-case base32 without padding: safe in host names, paths and speech."""
    return base64.b32encode(data).decode().rstrip("=").lower()
