"""Cluster membership by SWIM with Lifeguard, and the node's encrypted UDP port.

`README.md` is the manual; start reading the code at `core.py`.
"""

from peerdisco_gossip.cipher import PacketCipher
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.datagrams import (
    CHANNEL_DHT,
    CHANNEL_GOSSIP,
    CHANNEL_HEARTBEATS,
    Datagrams,
)
from peerdisco_gossip.duplicates import Duplicate
from peerdisco_gossip.keys import KeyRing
from peerdisco_gossip.limits import PAYLOAD_BYTES_MAX
from peerdisco_gossip.members import Address, Member, MemberChanged, MemberState
from peerdisco_gossip.membership import Exchange, Membership, addresses_in
from peerdisco_gossip.port import Port, open_aioudp_port, open_asyncio_port

__all__ = [
    "Membership",
    "Member",
    "MemberState",
    "MemberChanged",
    "Duplicate",
    "GossipConfig",
    "Exchange",
    "addresses_in",
    "Datagrams",
    "CHANNEL_GOSSIP",
    "CHANNEL_DHT",
    "CHANNEL_HEARTBEATS",
    "PAYLOAD_BYTES_MAX",
    "PacketCipher",
    "KeyRing",
    "Port",
    "open_aioudp_port",
    "open_asyncio_port",
    "Address",
]
