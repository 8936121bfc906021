"""Memoization keys: hashes of a call's arguments that are the same in every process.

Stored results are looked up by these keys, so a change to the key of given arguments needs a new
`KEY_FORMAT`, and a conversion in `client/remembered_keys.py`.

Bytecode differs between Pythons, so a key identifies the user's classes by their names and fields.
The hashes of their code are reported beside the key, and the coordinator refuses a changed class. A
function among the arguments has no such identity, and neither has a class that a factory has made,
so their bytecode is part of the key.
"""

from collections.abc import Iterator, Sequence
from pathlib import PurePath
from types import FunctionType, ModuleType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from blake3 import blake3

from peerdisco.program.class_ids import NAME_CHARACTERS, id_of, is_named
from peerdisco.program.fingerprint import LastingFingerprint, Unkeyable
from peerdisco.program.named_files import file_hashes
from peerdisco.program.value_hash import ATOMS, Parts, encoded
from peerdisco.spec.calls.remembered import CLASS, KEY_BYTES, KEY_FORMAT, KEYS

PLAIN_DEPTH_MAX = 8
CLASS_HASH_BYTES = 6
_PATH_REDUCERS: tuple[object, ...] = (PurePath.__reduce__,)

_digests: WeakKeyDictionary[type, tuple[bytes, set[str]]] = WeakKeyDictionary()
"""The hash and modules of each class when first seen, cached since calls may mutate the class."""


class Identity(NamedTuple):
    """A call's memoization key, and what else its stored result depends on.

    Attributes:
        versions: The entries of the arguments for `VERSIONS_NOTE`.
        files: The hashes of the files that the arguments name.
        has_code: Whether the key depends on bytecode.
    """

    key: bytes
    versions: dict[str, str]
    files: dict[str, str]
    has_code: bool = False


def identify(arguments: tuple[Any, ...], *, reads_files: bool = True) -> Identity:
    """Return the memoization key, library versions and file hashes of a call's arguments.

    Raises Unkeyable if the arguments cannot be hashed reproducibly.
    """
    if _is_plain(arguments, PLAIN_DEPTH_MAX):
        return Identity(blake3(encoded(arguments)).digest(KEY_BYTES), {}, {})
    fingerprint: _Graph
    try:
        fingerprint = _Tree(arguments)
    except Unkeyable:
        fingerprint = _Graph(arguments)
    return Identity(
        fingerprint.digest[:KEY_BYTES],
        fingerprint.versions() | fingerprint.entries,
        file_hashes(fingerprint.paths if reads_files else ()),
        fingerprint.has_code,
    )


def _is_plain(value: Any, depth: int) -> bool:
    kind = type(value)
    if kind not in (tuple, list, dict) or not depth:
        return kind in ATOMS
    parts = [*value, *value.values()] if kind is dict else value
    return ATOMS.issuperset(map(type, parts)) or all(_is_plain(part, depth - 1) for part in parts)


class _Code(LastingFingerprint):
    """A fingerprint in which equal paths are equal, however they were joined."""

    def _reduction_parts(self, value: Any, reduction: Any) -> Parts:
        if type(value).__reduce__ in _PATH_REDUCERS:
            reduction = reduction._replace(arguments=value.parts)
        return super()._reduction_parts(value, reduction)


class _Definition(_Code):
    """The hash of one of the user's functions or classes, whichever pickle has brought it here.

    Pickles of one class differ in which of its equal values are the same object.
    """

    def _is_mutable(self, value: Any) -> bool:
        return issubclass(type(value), type | FunctionType | ModuleType)

    def _number(self, key: int) -> int:
        return 0 if key < 0 else super()._number(key)  # A negative key stands for shared globals.

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        return _unshared_parts(items)


def _hash_definition(definition: object) -> LastingFingerprint:
    try:
        return _Definition(definition)
    except Unkeyable:  # Its data refers to itself.
        return _Code(definition)


class _Graph(_Code):
    """The hash of a call's arguments.

    Attributes:
        entries: The hashes of the user's classes, and the key format if it affects this key.
    """

    def __init__(self, value: object) -> None:
        self.entries: dict[str, str] = {}
        self.has_code = False
        super().__init__(value, with_code=False)

    def _object_parts(self, value: Any) -> Parts:
        if issubclass(type(value), PurePath):
            self.entries[KEYS] = KEY_FORMAT
        return super()._object_parts(value)

    def _function_parts(self, function: FunctionType) -> Iterator[Any]:
        is_sent = self._pickler.reducer_override(function) is not NotImplemented
        fingerprint = _hash_definition(function) if is_sent else _Code(function)
        self.modules |= fingerprint.modules
        if is_sent:
            self.has_code = True
            self.entries[KEYS] = KEY_FORMAT
        yield fingerprint.digest

    def _class_parts(self, kind: type) -> Iterator[Any]:
        if kind not in _digests:
            fingerprint: LastingFingerprint = _Code(kind)  # This gives a sent class its ID.
            if id_of(kind):
                fingerprint = _hash_definition(kind)
            _digests[kind] = fingerprint.digest, fingerprint.modules
        digest, modules = _digests[kind]
        self.modules |= modules
        # Only a class that is sent by value has an ID, which begins with a hash of name and fields.
        if class_id := id_of(kind):
            self.entries[KEYS] = KEY_FORMAT
            self.has_code |= not is_named(class_id)
        if is_named(class_id):
            name = f"{CLASS}{kind.__name__} {class_id[:NAME_CHARACTERS]}"
            code = digest[:CLASS_HASH_BYTES].hex()
            # Two classes that only differ in their code cannot be told apart by their names.
            yield name if self.entries.setdefault(name, code) == code else digest
        else:
            yield digest


class _Tree(_Graph):
    """A hash of a call's arguments that ignores object identity, as `==` does.

    Values that contain a reference cycle are rejected.
    """

    def __init__(self, value: object) -> None:
        self._entered: dict[int, None] = {}
        super().__init__(value)

    def _is_mutable(self, _value: Any) -> bool:
        return False

    def _parts(self, value: Any) -> Iterator[Any]:
        # A finished object would have a cached hash, so this is a cycle.
        if id(value) in self._entered:
            raise RecursionError("the value contains a reference to itself")
        self._entered[id(value)] = None
        yield from super()._parts(value)

    def _in_runs(self, items: Sequence[Any]) -> Iterator[Any]:
        return _unshared_parts(items)


def _unshared_parts(items: Sequence[Any]) -> Iterator[Any]:
    is_flat = ATOMS.issuperset(map(type, items))
    yield from (True, encoded(items)) if is_flat else (False, *items)
