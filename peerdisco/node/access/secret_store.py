"""Stores the secrets that jobs request with the `secrets=` option.

All secrets are kept in one register, which is an entry of the replicated key-value store.

Each value is encrypted with a key derived from the cluster secret. That key is not stored in any
register. Backups copy only tags, so they contain no secrets. `runner/job_variables.py` passes the
values to a job's processes.
"""

import asyncio
from collections.abc import Callable

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from peerdisco.spec.resources import Variables
from peerdisco.spec.variables import MissingSecret
from peerdisco_common.codec import Message, decode, encode
from peerdisco_common.rest.secrets import SecretView
from peerdisco_dht import Registers
from peerdisco_dht.errors import Limit, Unavailable

KEY = "secrets"
NONCE_BYTES = 12
SHOWN_NAME_MAX = 24
STORE_BYTES_MAX = 512 << 10
CHANGES_MAX = 32
"""How many times a compare-and-set is tried while other nodes are changing the register."""


class _Entry(Message, frozen=True, array_like=True):
    nonce: bytes
    encrypted: bytes
    changed_at: float
    changed_by: str


class SecretStore:
    """Reads and changes the cluster's secrets from any node. Its methods raise StorageError."""

    def __init__(
        self,
        registers: Registers,
        key: bytes,
        entropy: Callable[[int], bytes],
        wall_time: Callable[[], float],
    ) -> None:
        self._registers = registers
        self._cipher = AESGCM(key)
        self._entropy = entropy
        self._wall_time = wall_time
        self._changing = asyncio.Lock()

    async def set(self, name: str, value: str, user: str) -> None:
        nonce = self._entropy(NONCE_BYTES)
        # The name is authenticated with the value, so a value cannot be moved to another name.
        encrypted = self._cipher.encrypt(nonce, value.encode(), name.encode())
        await self._change(name, _Entry(nonce, encrypted, self._wall_time(), user))

    async def remove(self, name: str) -> bool:
        """Remove a secret, and return True if it existed."""
        return await self._change(name, None)

    async def list(self) -> tuple[SecretView, ...]:
        _, entries = await self._read()
        return tuple(
            SecretView(
                name=name,
                changed_at=entry.changed_at,
                changed_by=entry.changed_by,
                readable=self._decrypt(name, entry) is not None,
            )
            for name, entry in sorted(entries.items())
        )

    async def values(self, secrets: Variables) -> Variables:
        """Look up the secret values for a job's environment variables.

        `secrets` contains (variable, secret name) pairs, and the result contains (variable, value)
        pairs.

        Raises MissingSecret if a secret does not exist or cannot be decrypted.
        """
        _, entries = await self._read()
        found = []
        for variable, name in secrets:
            if name not in entries:
                # A long name may be the secret's value, passed by mistake. Keep it out of the error
                # message.
                is_shown = name == variable or len(name) <= SHOWN_NAME_MAX
                shown = name if is_shown else f"{name[:6]}..."
                raise MissingSecret(
                    f"the cluster has no secret named {shown}. Store it with: "
                    f"peerdisco secret set {shown}"
                )
            value = self._decrypt(name, entries[name])
            if value is None:
                raise MissingSecret(
                    f"the secret {name} was encrypted with an earlier cluster secret. Store it "
                    f"again with: peerdisco secret set {name}"
                )
            found.append((variable, value))
        return tuple(found)

    def _decrypt(self, name: str, entry: _Entry) -> str | None:
        try:
            return self._cipher.decrypt(entry.nonce, entry.encrypted, name.encode()).decode()
        except InvalidTag:
            return None

    async def _read(self) -> tuple[int, dict[str, _Entry]]:
        """Return the version number of the stored secrets, and the encrypted secrets by name."""
        found = await self._registers.read(KEY)
        return (found.version, decode(found.value, dict[str, _Entry])) if found else (0, {})

    async def _change(self, name: str, entry: _Entry | None) -> bool:
        """Store `entry` as the secret `name`, or delete the secret if `entry` is None.

        Returns True if the secret existed before.
        """
        async with self._changing:
            for _ in range(CHANGES_MAX):
                version, entries = await self._read()
                has_existed = entries.pop(name, None) is not None
                if entry is not None:
                    entries[name] = entry
                stored = encode(entries)
                if len(stored) > STORE_BYTES_MAX:
                    raise Limit(
                        f"the total size of all secrets is limited to {STORE_BYTES_MAX >> 10} "
                        "KiB: remove some with `peerdisco secret rm`"
                    )
                if await self._registers.compare_and_set(KEY, version, stored):
                    return has_existed
        raise Unavailable("other clients keep changing the secrets: try again")
