"""The distributed file system (DDFS): replicated blobs, and the tags that name them.

`Storage` is one node's part of the file system, and `storage.py` is the place to start reading.
Data is placed according to the *layout*, which is the agreed list of storage nodes. `LayoutMachine`
is the state machine with which Raft replicates the layout, and `plan` proposes changes to it.

This package does not implement membership, elections or jobs. `ports.py` declares the interfaces
that it needs from them.
"""

from peerdisco_dht.blobs.acknowledgement import Durability
from peerdisco_dht.blobs.blobs import Blobs
from peerdisco_dht.blobs.identity import key_of_blob
from peerdisco_dht.blobs.pins import TAG_OWNER
from peerdisco_dht.blobs.replica_sets import check_replicas, durability_of
from peerdisco_dht.capacity.inventory import Inventory, NodeInventory
from peerdisco_dht.capacity.quotas import Quota, QuotaKind
from peerdisco_dht.capacity.space import SpaceState
from peerdisco_dht.capacity.tree import TagTree
from peerdisco_dht.capacity.usage import Usage, UsageQuery, Used
from peerdisco_dht.collection.messages import CollectionProgress
from peerdisco_dht.config import StorageConfig
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import (
    BadName,
    Conflict,
    Denied,
    Forgotten,
    Limit,
    NoSuchBlob,
    NoSuchTag,
    OverQuota,
    StorageError,
    StorageFull,
    Unavailable,
)
from peerdisco_dht.health import Condition
from peerdisco_dht.kademlia.service import Kademlia, LookupResult
from peerdisco_dht.keys import PARTITIONS, key_of_name, partition_of_key
from peerdisco_dht.layout.layout import (
    AddNodes,
    Command,
    FinishHandover,
    Forget,
    GiveUp,
    Layout,
    LayoutChange,
    LayoutMachine,
    NodeState,
    RemoveNodes,
    RequestRegisterReplicas,
    Resume,
    SetReplicas,
    SetState,
    SetVoters,
    StorageNode,
    decode_layout,
    encode_layout,
)
from peerdisco_dht.layout.planner import (
    LostNodes,
    MemberView,
    PlannerConfig,
    choose_voters,
    plan,
    register_replicas_wanted,
    spread_voters,
)
from peerdisco_dht.registers.registers import Registers
from peerdisco_dht.repair.backlog import RepairProgress
from peerdisco_dht.repair.scrub import ScrubPass
from peerdisco_dht.storage import Storage
from peerdisco_dht.tags.tags import Tag, TagHistory, TagInfo, TagPage, Tags
from peerdisco_dht.tags.tokens import Caller, TokenKind

__all__ = [
    "PARTITIONS", "TAG_OWNER", "AddNodes", "BadName", "Blobs", "Caller", "CollectionProgress",
    "Command", "Condition", "Conflict", "Denied", "Durability", "FinishHandover", "Forget",
    "Forgotten", "GiveUp", "Inventory", "Kademlia", "Layout", "LayoutChange", "LayoutMachine",
    "Limit", "LookupResult", "LostNodes", "MemberView", "NoSuchBlob", "NoSuchTag", "NodeInventory",
    "NodeState", "OverQuota", "PlannerConfig", "Quota", "QuotaKind", "Registers", "RemoveNodes",
    "RepairProgress", "RequestRegisterReplicas", "Resume", "ScrubPass", "SetReplicas", "SetState",
    "SetVoters", "SpaceState", "Storage", "StorageConfig", "StorageContext", "StorageError",
    "StorageFull", "StorageNode", "Tag", "TagHistory", "TagInfo", "TagPage", "TagTree", "Tags",
    "TokenKind", "Unavailable", "Usage", "UsageQuery", "Used", "check_replicas", "choose_voters",
    "decode_layout", "durability_of", "encode_layout", "key_of_blob", "key_of_name",
    "partition_of_key", "plan", "register_replicas_wanted", "spread_voters",
]  # fmt: skip
