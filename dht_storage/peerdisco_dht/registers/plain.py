"""The plain register: some bytes that are created once, compared and set, and deleted."""

from __future__ import annotations

from peerdisco_common.codec import BadMessage, Message, decode
from peerdisco_dht.registers.value import Change, Decision, NoChange, Refuse, is_past

VALUE_BYTES_MAX = 1 << 20


class Create(Message, frozen=True, array_like=True, tag="create"):
    """Write the value unless the register exists; returns the current value."""

    value: bytes


class CompareAndSet(Message, frozen=True, array_like=True, tag="set"):
    """Write the value if the register has this version; 0 for one that does not exist."""

    expected_version: int
    value: bytes


class Delete(Message, frozen=True, array_like=True, tag="delete"):
    """Delete the register."""


Action = Create | CompareAndSet | Delete


class PlainKind:
    """The `Kind` of plain registers."""

    def load(self, data: bytes) -> object:
        return data

    def dump(self, content: object) -> bytes:
        assert isinstance(content, bytes)
        return content

    def is_hidden(self, content: object) -> bool:
        del content
        return False

    def first_version(self, forgotten: int) -> int:
        """A new register has version 1, by which its users know that it was never changed."""
        del forgotten
        return 0

    def apply(self, content: object | None, version: int, action: bytes) -> Decision:
        request: Action = decode(action, Action)  # type: ignore[arg-type]  # mypy has no type of union types
        if not isinstance(request, Delete) and len(request.value) > VALUE_BYTES_MAX:
            raise BadMessage(f"value too long: a register can hold at most {VALUE_BYTES_MAX} bytes")
        match request:
            case Create(value):
                if content is not None:
                    return NoChange(self.dump(content))
                return Change(value, value)
            case CompareAndSet(expected, value):
                current = version if content is not None else 0
                if current != expected:
                    return Refuse(f"the current version is {current}", is_past(expected, version))
                return Change(value)
            case Delete():
                return NoChange() if content is None else Change(None)
