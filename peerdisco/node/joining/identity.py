"""Creates and loads this node's identity, which is stored in its data directory.

A node generates a key pair at its first start, and derives its ID from that key. Its *generation*
counts its starts, and the cluster secret determines which cluster it belongs to. None of these
depends on the machine's name or address, so a new machine can take over a lost machine's address
without being mistaken for it.
"""

from collections.abc import Callable

import msgspec

from peerdisco.errors import ConfigurationError
from peerdisco.machine import Disk
from peerdisco.security.secrets import SECRET_BYTES, ClusterSecret, node_id_of_private

KEY_PATH = "identity/node.key"
GENERATION_PATH = "identity/generation"
SECRET_PATH = "identity/cluster.secret"  # noqa: S105 - a file name
KEY_BYTES = 32


class Identity(msgspec.Struct, frozen=True):
    """A node's ID and private key, and the number of times that the node has started.

    Attributes:
        node_id: A 160-bit ID in base32, which is the same at every start.
        generation: The number of this start, counted from 1.
        private_key: The node's raw Ed25519 key.
    """

    node_id: str
    generation: int
    private_key: bytes
    secret: ClusterSecret


async def load_identity(disk: Disk, entropy: Callable[[int], bytes]) -> Identity:
    """Load or create this node's ID and key, and increase its saved count of starts.

    Raises ConfigurationError, and changes nothing, if the stored identity is corrupt.
    """
    key = await _read_or_create(disk, KEY_PATH, lambda: entropy(KEY_BYTES), KEY_BYTES)
    secret = await _read_or_create(disk, SECRET_PATH, lambda: entropy(SECRET_BYTES), SECRET_BYTES)
    generation = await _count_start(disk)
    return Identity(node_id_of_private(key), generation, key, ClusterSecret(secret))


async def load_secret(disk: Disk) -> ClusterSecret | None:
    """Return the secret of the data directory's cluster, or None if the directory is new."""
    if await disk.size(SECRET_PATH) is None:
        return None
    return ClusterSecret(await _read(disk, SECRET_PATH, SECRET_BYTES))


async def save_secret(disk: Disk, secret: ClusterSecret) -> None:
    """Store a cluster's secret, which makes the data directory belong to that cluster."""
    await disk.write(SECRET_PATH, secret.raw.hex().encode())


async def _read_or_create(
    disk: Disk, path: str, make: Callable[[], bytes], size_bytes: int
) -> bytes:
    if await disk.size(path) is None:
        await disk.write(path, make().hex().encode())
    return await _read(disk, path, size_bytes)


async def _read(disk: Disk, path: str, size_bytes: int) -> bytes:
    try:
        value = bytes.fromhex((await disk.read(path)).decode())
    except ValueError:
        value = b""
    if len(value) != size_bytes:
        raise ConfigurationError(
            f"{path} in the data directory is corrupt: expected {size_bytes} bytes in hex. "
            "Restore it from a backup, or start with an empty data directory as a new node."
        )
    return value


async def _count_start(disk: Disk) -> int:
    """Increase the saved count of this node's starts (its generation), and return the result.

    The value is saved before it is used, so that a crash cannot make two starts share a generation.
    """
    before = 0
    if await disk.size(GENERATION_PATH) is not None:
        text = (await disk.read(GENERATION_PATH)).decode(errors="replace").strip()
        if not text.isdecimal():
            raise ConfigurationError(
                f"{GENERATION_PATH} in the data directory is corrupt: expected a number"
            )
        before = int(text)
    await disk.write(GENERATION_PATH, b"%d" % (before + 1))
    return before + 1
