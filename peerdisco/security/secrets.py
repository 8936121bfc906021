"""The cluster secret and every key derived from it.

Each cluster has one secret of 32 random bytes. HKDF-SHA256 (RFC 5869) derives an independent
key for each purpose, so that no key is used for two things and none reveals another.
"""

import hashlib
from dataclasses import dataclass
from functools import cached_property

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from peerdisco.security.names import base32

SECRET_BYTES = 32
NODE_ID_BYTES = 20
_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


@dataclass(frozen=True)
class ClusterSecret:
    """The shared secret of the nodes of a cluster."""

    raw: bytes

    def __post_init__(self) -> None:
        """Reject a secret that is not exactly 32 bytes, since a short one can be guessed."""
        if len(self.raw) != SECRET_BYTES:
            raise ValueError(
                f"invalid cluster secret: expected {SECRET_BYTES} bytes, got {len(self.raw)}"
            )

    def __repr__(self) -> str:
        """Show the cluster id but never the secret, because the result may be logged."""
        return f"ClusterSecret(id={self.cluster_id})"

    @cached_property
    def gossip_key(self) -> bytes:
        """The key from which each node derives the key for the gossip datagrams that it sends."""
        return self._derive(b"datagrams")

    @cached_property
    def authority_key(self) -> Ed25519PrivateKey:
        """The private key of the cluster's certificate authority."""
        return Ed25519PrivateKey.from_private_bytes(self._derive(b"certificate authority"))

    @cached_property
    def grant_key(self) -> bytes:
        """The key that signs join grants and API tokens."""
        return self._derive(b"grants")

    @cached_property
    def tag_token_key(self) -> bytes:
        """The key that encrypts the tokens of tags."""
        return self._derive(b"tag tokens")

    @cached_property
    def job_secrets_key(self) -> bytes:
        """The key that encrypts the secrets of jobs."""
        return self._derive(b"job secrets")

    @cached_property
    def plaintext_key(self) -> bytes:
        """The key that authenticates peers where TLS cannot run, as in the simulator."""
        return self._derive(b"authenticated plaintext")

    @cached_property
    def cluster_id(self) -> str:
        """The cluster's public ID, which consists of 16 base32 characters.

        It reveals nothing about the secret.
        """
        return base32(self._derive(b"cluster id")[:10])

    def _derive(self, purpose: bytes) -> bytes:
        return _derive(self.raw, purpose, 32)


def node_id(public_key: bytes) -> str:
    """Return the node id for a raw public key: 160 bits of its SHA-256, in base32."""
    return base32(hashlib.sha256(public_key).digest()[:NODE_ID_BYTES])


def node_id_of_private(private_key: bytes) -> str:
    """Return the id of the node that owns a raw private key."""
    public = Ed25519PrivateKey.from_private_bytes(private_key).public_key()
    return node_id(public.public_bytes(Encoding.Raw, PublicFormat.Raw))


def browser_key(private_key: bytes) -> ec.EllipticCurvePrivateKey:
    """Derive the P-256 key that a node presents to browsers, which do not support Ed25519.

    The key is derived from the node's own key, so it stays the same after a restart.
    """
    seed = int.from_bytes(_derive(private_key, b"browsers", 48), "big")
    return ec.derive_private_key(1 + seed % (_P256_ORDER - 1), ec.SECP256R1())


def _derive(key: bytes, purpose: bytes, size: int) -> bytes:
    return HKDF(hashes.SHA256(), size, salt=None, info=b"peerdisco 1 " + purpose).derive(key)
