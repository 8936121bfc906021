"""Derives the names of nodes and clusters, without `cryptography`, which clients may lack."""

import base64
import hashlib

CERTIFICATES_BEGIN = 1_577_836_800
"""The start of 2020. A machine with an earlier clock rejects the certificates of all nodes."""
ANY_NODE = "node.peerdisco"
"""A host name in every node's certificate."""

_FINGERPRINT_BYTES = 15


def fingerprint(certificate: bytes) -> str:
    """Return the fingerprint that tokens contain: 120 bits of a DER certificate's SHA-256."""
    return base32(hashlib.sha256(certificate).digest()[:_FINGERPRINT_BYTES])


def base32(data: bytes) -> str:
    """Encode bytes as lower-case base32 without padding, which is safe in host names and paths."""
    return base64.b32encode(data).decode().rstrip("=").lower()
