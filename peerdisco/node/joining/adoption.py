"""Makes a data directory belong to a cluster, which is called *adopting* that cluster.

A node whose own cluster has no data may join another cluster. It then deletes all state of its old
cluster, because the Raft logs and layouts of two clusters must not mix. The intent is saved first,
so that the next start can complete a change that a power failure has interrupted.

`joining.py` obtains the new cluster's secret, and `seed_joiner.py` finds its members.
"""

from peerdisco.errors import ConfigurationError, JoinRefused
from peerdisco.machine import Disk, Machine, MetadataStore
from peerdisco.node.joining.forgotten import FORGOTTEN_PATH
from peerdisco.node.joining.identity import GENERATION_PATH, KEY_PATH, load_secret, save_secret
from peerdisco.node.joining.seed_joiner import ROSTER_PATH, SEEDS_PATH, Seeds
from peerdisco.security.secrets import ClusterSecret
from peerdisco.security.tokens import Token
from peerdisco_common.addresses import Address
from peerdisco_common.codec import BadMessage, Message, decode, encode

INTENT_PATH = "identity/adopting"
JOINED_PATH = "identity/joined"
"""This file stores the fingerprint from the node's join token. It survives a change of secret."""
STORES = ("log", "index")
BATCH_ROWS = 1000
END = b"\xff"
MAINTENANCE_PREFIXES = (
    b"dht/collection/",
    b"dht/default-replicas",
    b"dht/layout",
    b"dht/scrub",
    b"raft/layout/",
    b"recovery/",
)
"""The key prefixes of rows about nodes and maintenance. All other rows are user data or jobs."""


class Intent(Message, frozen=True, array_like=True):
    """The secret and seed addresses of a cluster that this node is about to join, saved on disk."""

    secret: bytes
    seeds: tuple[Address, ...]


async def adopt(machine: Machine, secret: ClusterSecret, seeds: tuple[Address, ...]) -> None:
    """Switch this node's data directory to the cluster that has this secret.

    Raises JoinRefused, and changes nothing, if the directory contains data of another cluster.
    """
    if await load_secret(machine.disk) is not None and await holds_data(machine):
        raise JoinRefused(
            "this node holds data of another cluster, and joining would abandon it. Start it with "
            "a new --data directory, or move its data first: `peerdisco backup` on the old "
            "cluster, then `peerdisco restore` on the new one."
        )
    await machine.disk.write(INTENT_PATH, encode(Intent(secret.raw, seeds)))
    await finish_adoption(machine)


async def finish_adoption(machine: Machine) -> None:
    """Complete an interrupted switch of this node's data directory to another cluster, if any.

    Call this before every start.
    """
    disk = machine.disk
    if await disk.size(INTENT_PATH) is None:
        return
    try:
        intent = decode(await disk.read(INTENT_PATH), Intent)
    except BadMessage as error:
        raise ConfigurationError(
            f"{INTENT_PATH} in the data directory is corrupt: {error}. Start with an empty data "
            "directory as a new node."
        ) from None
    for name in STORES:
        store = machine.open_store(name)
        try:
            await _clear(store)
        finally:
            await store.close()
    # The key is removed, because machines cloned from one image would all have the same node id.
    for path in (ROSTER_PATH, FORGOTTEN_PATH, JOINED_PATH, KEY_PATH, GENERATION_PATH):
        await disk.remove(path)
    await disk.write(SEEDS_PATH, encode(Seeds(intent.seeds)))
    await save_secret(disk, ClusterSecret(intent.secret))
    await disk.remove(INTENT_PATH)


async def has_joined_by(disk: Disk, token: Token) -> bool:
    """Return True if this node has already joined the cluster that issued `token`.

    Only a join by means of a token counts.

    This remains true after the cluster's secret has changed.
    """
    if await disk.size(JOINED_PATH) is None or await load_secret(disk) is None:
        return False
    return await disk.read(JOINED_PATH) == token.fingerprint.encode()


async def note_joined_by(disk: Disk, token: Token) -> None:
    """Record on disk that this node has joined its cluster with `token`; see `has_joined_by`."""
    await disk.write(JOINED_PATH, token.fingerprint.encode())


async def holds_data(machine: Machine) -> bool:
    """Return True if the data directory contains data that leaving the cluster would lose."""
    for name in STORES:
        store = machine.open_store(name)
        try:
            if _has_user_rows(store):
                return True
        finally:
            await store.close()
    return False


def _has_user_rows(store: MetadataStore) -> bool:
    start = b""
    while rows := store.scan(start, END, limit=BATCH_ROWS):
        if any(not key.startswith(MAINTENANCE_PREFIXES) for key, _ in rows):
            return True
        start = rows[-1][0] + b"\0"
    return False


async def _clear(store: MetadataStore) -> None:
    while rows := store.scan(b"", END, limit=BATCH_ROWS):
        await store.commit([(key, None) for key, _ in rows])
