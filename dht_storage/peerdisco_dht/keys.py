"""Pure functions for the 160-bit key space that nodes, blobs and register names share.

The key space is divided into 4,096 partitions, which `layout/placement.py` assigns to nodes.
"""

import base64
import binascii
import hashlib
from functools import lru_cache

from peerdisco_common.codec import BadMessage

KEY_BYTES = 20
PARTITION_BITS = 12
PARTITIONS = 1 << PARTITION_BITS
NAMES_CACHED_MAX = 4096
"""How many names have their partition cached. Each operation needs it several times."""


def key_of_name(name: str) -> bytes:
    """Return the position of a name in the key space: the first 160 bits of its SHA-256 hash."""
    return hashlib.sha256(name.encode()).digest()[:KEY_BYTES]


def partition_of_key(key: bytes) -> int:
    """Return the number of the partition that contains `key`, which is the key's first 12 bits."""
    return key[0] << 4 | key[1] >> 4


@lru_cache(NAMES_CACHED_MAX)
def partition_of_name(name: str) -> int:
    """Return the number of the partition that stores the metadata record called `name`."""
    return partition_of_key(key_of_name(name))


def key_of_node(node: str) -> bytes:
    """Decode a base32 node ID into its 160-bit key. Raises BadMessage if the ID is invalid."""
    try:
        key = base64.b32decode(node.upper())
    except binascii.Error, ValueError:
        raise BadMessage(f"invalid node id {node!r:.80}") from None
    if len(key) != KEY_BYTES:
        raise BadMessage(f"invalid node id {node!r:.80}")
    return key


def node_of_key(key: bytes) -> str:
    """Encode a node's 160-bit key as its lowercase base32 ID."""
    return base64.b32encode(key).decode().lower()
