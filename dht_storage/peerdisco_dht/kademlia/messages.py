"""The datagrams of the Kademlia protocol. This module is pure.

The transport authenticates every sender. A response repeats the `request` number of its query.
"""

from collections.abc import Sequence
from typing import NamedTuple

from peerdisco_common.codec import BadMessage, Message, encode
from peerdisco_dht.keys import KEY_BYTES

NODES_BYTES_MAX = 1100
"""Size of an encoded Nodes message; farther contacts are left out to stay below it."""
STORE_KEYS_MAX = 50
"""This many keys fit into a Store message of about the same size."""


class Contact(NamedTuple):
    """A node's Kademlia key, and the address at which it receives datagrams."""

    key: bytes
    host: str
    port: int


class Ping(Message, frozen=True, array_like=True, tag="ping"):
    """Asks a node to confirm that it is alive."""

    request: int


class Pong(Message, frozen=True, array_like=True, tag="pong"):
    """Confirms that the sender is alive, in response to a Ping."""

    request: int


class FindNode(Message, frozen=True, array_like=True, tag="find_node"):
    """Asks a node for the contacts in its routing table that are nearest to the key `target`."""

    request: int
    target: bytes


class Nodes(Message, frozen=True, array_like=True, tag="nodes"):
    """The contacts nearest to a requested key, nearest first, in response to FindNode."""

    request: int
    contacts: tuple[Contact, ...]


class FindReplicas(Message, frozen=True, array_like=True, tag="find_home"):
    """Asks a node which nodes store the key `target`, according to its layout."""

    request: int
    target: bytes


class Replicas(Message, frozen=True, array_like=True, tag="home"):
    """The nodes that store a requested key. `epoch` is 0 if the responding node has no layout."""

    request: int
    epoch: int
    nodes: tuple[str, ...]


class Store(Message, frozen=True, array_like=True, tag="store"):
    """Asks a node to remember that the sender has the blobs with these keys. It has no response."""

    keys: tuple[bytes, ...]


class FindValue(Message, frozen=True, array_like=True, tag="find_value"):
    """Asks a node who has the blob with the key `target`. The response is Holders or Nodes."""

    request: int
    target: bytes


class Holders(Message, frozen=True, array_like=True, tag="holders"):
    """The nodes that have announced a blob, most recent first, in response to FindValue."""

    request: int
    nodes: tuple[str, ...]


Datagram = Ping | Pong | FindNode | Nodes | FindReplicas | Replicas | Store | FindValue | Holders


def encode_nodes(request: int, contacts: Sequence[Contact]) -> bytes:
    """Encode a Nodes message with as many contacts as fit into a datagram."""
    while True:
        data = encode(Nodes(request, tuple(contacts)))
        if len(data) <= NODES_BYTES_MAX or not contacts:
            return data
        contacts = contacts[:-1]


def check_key(key: bytes) -> bytes:
    """Return `key` if it is 160 bits long, and raise BadMessage otherwise."""
    if len(key) != KEY_BYTES:
        raise BadMessage("invalid key: expected 160 bits")
    return key
