"""The REST messages about secrets. No response contains a value."""

import msgspec


class NewSecret(msgspec.Struct, frozen=True, kw_only=True):
    """The body of a request that sets a secret."""

    value: str


class SecretView(msgspec.Struct, frozen=True, kw_only=True):
    """A stored secret, without its value.

    `readable` is false if the cluster secret was replaced after this secret was stored.
    """

    name: str
    changed_at: float
    changed_by: str
    readable: bool


class SecretPage(msgspec.Struct, frozen=True, kw_only=True):
    """All secrets of a cluster, sorted by name."""

    secrets: tuple[SecretView, ...]
