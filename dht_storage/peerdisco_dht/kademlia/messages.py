"""Kademlia's datagrams (channel 1). The transport authenticates every sender. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from peerdisco_common.codec import BadMessage, Message, encode
from peerdisco_dht.keys import KEY_BYTES

NODES_BYTES_MAX = 1100
"""Size of an encoded Nodes message; farther contacts are left out to stay below it."""


class Contact(NamedTuple):
    """A node and where it receives datagrams."""

    key: bytes
    host: str
    port: int


class Ping(Message, frozen=True, array_like=True, tag="ping"):
    """Checks that a node is alive."""

    request: int


class Pong(Message, frozen=True, array_like=True, tag="pong"):
    """The response to Ping."""

    request: int


class FindNode(Message, frozen=True, array_like=True, tag="find_node"):
    """Asks for the receiver's contacts nearest to a key."""

    request: int
    target: bytes


class Nodes(Message, frozen=True, array_like=True, tag="nodes"):
    """The response to FindNode, nearest first."""

    request: int
    contacts: tuple[Contact, ...]


class FindReplicas(Message, frozen=True, array_like=True, tag="find_home"):
    """Asks for the replica set of a key."""

    request: int
    target: bytes


class Replicas(Message, frozen=True, array_like=True, tag="home"):
    """The replica set under the sender's layout; epoch 0 when it has none."""

    request: int
    epoch: int
    nodes: tuple[str, ...]


Datagram = Ping | Pong | FindNode | Nodes | FindReplicas | Replicas


def encode_nodes(request: int, contacts: Sequence[Contact]) -> bytes:
    """Encode a Nodes message with as many contacts as fit into a datagram."""
    while True:
        data = encode(Nodes(request, tuple(contacts)))
        if len(data) <= NODES_BYTES_MAX or not contacts:
            return data
        contacts = contacts[:-1]


def check_key(key: bytes) -> bytes:
    """Return the key if it has 160 bits; raises BadMessage."""
    if len(key) != KEY_BYTES:
        raise BadMessage("invalid key: expected 160 bits")
    return key
