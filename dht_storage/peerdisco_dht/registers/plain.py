"""The actions of a plain register, whose content is opaque bytes."""

from typing import override

from peerdisco_common.codec import BadMessage, Message, decode
from peerdisco_dht.registers.value import Change, Decision, Kind, NoChange, Refuse, is_past

VALUE_BYTES_MAX = 1 << 20


class Create(Message, frozen=True, array_like=True, tag="create"):
    """An action that writes `value` unless the key exists, and returns the resulting value."""

    value: bytes


class CompareAndSet(Message, frozen=True, array_like=True, tag="set"):
    """An action that writes `value` only if the key has the expected version.

    An expected version of 0 means that the key must not exist.
    """

    expected_version: int
    value: bytes


class Delete(Message, frozen=True, array_like=True, tag="delete"):
    """An action that deletes a key of the replicated key-value store."""


Action = Create | CompareAndSet | Delete


class PlainKind(Kind):
    """Applies create, compare-and-set and delete actions to a key whose value is opaque bytes."""

    def load(self, data: bytes) -> object:
        return data

    def dump(self, content: object) -> bytes:
        assert isinstance(content, bytes)
        return content

    @override
    def is_hidden(self, content: object) -> bool:
        return False

    @override
    def first_version(self, forgotten: int) -> int:
        """Return 0, so that a new key starts at version 1 even if its name was used before."""
        return 0

    def apply(self, content: object | None, version: int, action: bytes) -> Decision:
        request: Action = decode(action, Action)  # type: ignore[arg-type]  # mypy has no type of union types
        if not isinstance(request, Delete) and len(request.value) > VALUE_BYTES_MAX:
            raise BadMessage(f"value too long: a register can hold at most {VALUE_BYTES_MAX} bytes")
        match request:
            case Create(value):
                if content is not None:
                    return NoChange(self.dump(content))
                return Change(content=value, output=value)
            case CompareAndSet(expected, value):
                current = version if content is not None else 0
                if current != expected:
                    reason = f"the current version is {current}"
                    return Refuse(reason, permanent=is_past(expected, version))
                return Change(value)
            case Delete():
                return NoChange() if content is None else Change(None)
