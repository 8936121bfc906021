"""The *key* of an item: a hash of its arguments, by which a resumed map finds its earlier result.

It is computed from the item's pickle, so an ordinary map need not record it. Nothing is imported
or called for that: whatever a pickle names or builds gets an inert stand-in, which notes how it was
built. Two items have the same key only if a worker would build them in the same way. The key leaves
out what varies between runs of a program: which texts are one object, the order of sets, what has
become a parcel, file names, line numbers and the ids of classes. Next: `resuming.py`.
"""

from __future__ import annotations

import io
import marshal
import pickle
import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from blake3 import blake3

from peerdisco import cloudpickle_internals as internals
from peerdisco.items.blocks import Content
from peerdisco.items.parcels import KEY_BYTES, ROOT, VALUE, Reference, Role, Table, trailer_of
from peerdisco.items.splitting import SCALARS, SHARED_BYTES_MIN
from peerdisco.program.pickling import LABEL
from peerdisco_common.bounded import BoundedDict

MARSHAL_VERSION = 2
"""The last one that writes equal numbers and texts as equal bytes."""

SUMMARIES_MAX = 4096
"""Parcels and names that are recognised without being read again."""

NAME_BYTES_MAX = 256
"""A larger parcel has more than the name of a library's class."""

ORDER_DEPTH = 5
"""How deeply the elements of a set are compared to sort them. Any order gives a safe key."""

_VALUE_MODULES = frozenset({"datetime", "decimal", "fractions", "pathlib", "uuid", "zoneinfo"})
_VALUE_NAMES = frozenset({"builtins.complex", "builtins.range", "numpy.dtype", "numpy.scalar"})
"""What these build is no more than its value, so it does not matter who shares it."""

_CODE_ARGUMENTS = 18
_CODE_PLACES = (10, 13, 14)
"""Among the arguments of a code object: its file, its first line, and its table of lines."""

_TEXTS = (str, bytes)
_KINDS: dict[type, bytes] = {tuple: b"(", list: b"[", dict: b"{", set: b"<", frozenset: b">"}
_NUMBER = struct.Struct("<I")

Read = Callable[[str], bytes]
"""The content of a blob."""


class _Unreadable(Exception):
    """Reading a blob has failed, which says nothing about an item."""


class _Built:
    """Stands for an object: what was called to make it, and what was done to it afterwards."""

    __slots__ = ("is_seen", "is_value", "parts", "token")

    def __init__(self, *parts: Any) -> None:
        self.parts = list(parts)
        self.is_value = getattr(parts[0], "makes_values", False)
        self.is_seen = False
        self.token = b""

    def __call__(self, *arguments: Any) -> _Built:
        if self.parts[1:] == [("CodeType",)] and len(arguments) == _CODE_ARGUMENTS:
            arguments = tuple(one for n, one in enumerate(arguments) if n not in _CODE_PLACES)
        return _Built(self, arguments)

    def __setstate__(self, state: Any) -> None:
        self.parts += "state", state

    def __setitem__(self, key: Any, value: Any) -> None:
        self.parts += "item", key, value

    def extend(self, values: Iterable[Any]) -> None:
        for value in values:
            self.parts += "append", value


class _Class(type):
    """Stands for whatever a pickle may use as a class: a name, a definition, a new class."""

    parts: list[Any]
    called: Callable[[Any, tuple[Any, ...]], Any]
    reference: Reference | None = None
    name = ""
    makes_values = False

    def __call__(cls, *arguments: Any) -> Any:
        return cls.called(cls, arguments)


def _new(kind: type, /, *arguments: Any, **keywords: Any) -> _Built:
    return _Built(kind, "new", arguments, *keywords.items())


@dataclass(frozen=True, slots=True, eq=False)
class _Outside:
    """Stands for the value of a parcel, or with a `place` for a `Member` of that."""

    reference: Reference
    outer: _Outside | None = None
    place: tuple[tuple[Reference, ...], int] = ((), ROOT)


@dataclass(frozen=True, slots=True)
class _Summary:
    """What the keys of items need of a parcel.

    Attributes:
        objects: How many it has that are more than their values.
        is_object: Whether its value is the first of these.
        numbers: Their numbers, by the index in its memo or by the reference to an inner parcel.
    """

    token: bytes
    objects: int
    is_object: bool
    numbers: dict[int | Reference, int]


class _Unpickler(pickle.Unpickler):
    keys: ItemKeys
    outside: dict[Any, Any]

    def find_class(self, module: str, name: str, /) -> Any:
        return self.keys.named(module, name)

    def persistent_load(self, given: Any, /) -> Any:
        if type(given) is int:  # within a shared value
            return self.keys.named("shared", str(given))
        if (found := self.outside.get(given)) is not None:
            return found
        if len(given) == 2:
            (first, *way), index = given
            found = _Outside(first, self.persistent_load(first), (tuple(way), index))
        else:
            found = self.keys.definition(given) if given[1] & Role.DEFINITION else _Outside(given)
        self.outside[given] = found
        return found


class ItemKeys:
    """Computes keys, also of the items of several jobs; it reads each large value once.

    Args:
        ignored: How many of each item's first arguments do not count.
    """

    def __init__(self, read: Read, ignored: int = 0) -> None:
        self._read = read
        self._ignored = ignored
        self._table: Table = {}
        self._classes: BoundedDict[object, _Class] = BoundedDict(SUMMARIES_MAX)
        self._summaries: BoundedDict[bytes, _Summary | None] = BoundedDict(SUMMARIES_MAX)
        self._calls: list[_Built] = []

    def of_block(self, data: bytes, common: Table) -> list[bytes | None]:
        """The key of each item; None if it has none. Raises what `read` raises, and ZstdError."""
        content = Content.of(data, self.plain)
        self._table = common | content.table
        try:
            return [
                self._key(entry) for _, group in content.groups for entry in self._load(group)[0]
            ]
        except _Unreadable as error:
            raise error.args[0] from None

    def plain(self, data: bytes) -> Any:
        """The value of a pickle, with stand-ins for all but plain data."""
        return self._load(data)[0]

    def _key(self, entry: Any) -> bytes | None:
        if type(entry) is tuple:
            entry = entry[self._ignored :]
            try:  # numbers and short texts
                return _hashed(marshal.dumps(entry, MARSHAL_VERSION))
            except ValueError:
                pass
        try:
            if type(entry) is tuple:
                return _Walk(self).token(entry)
            loaded, calls, _ = self._load(entry)
            arguments = loaded[1] if type(entry) is bytes else loaded
            return _Walk(self).whole(arguments[self._ignored :], calls)
        except (_Unreadable, MemoryError):
            raise
        except Exception:  # it is nested too deeply, or needs more than a stand-in
            return None

    def _load(self, data: Any, buffers: Any = None) -> tuple[Any, list[_Built], _Unpickler]:
        unpickler = _Unpickler(io.BytesIO(data), buffers=buffers)
        unpickler.keys, unpickler.outside = self, {}
        outer, self._calls = self._calls, []
        try:
            return unpickler.load(), self._calls, unpickler
        finally:
            self._calls = outer

    def named(self, module: str, name: str) -> _Class:
        """The stand-in for what a module has under a name."""
        if (found := self._classes.use((module, name))) is None:
            found = self._classes[module, name] = self._class("name", module, name)
            top = module.partition(".")[0]
            found.makes_values = top in _VALUE_MODULES or f"{top}.{name}" in _VALUE_NAMES
            found.name = name if module == internals.MODULE else ""
        return found

    def definition(self, reference: Reference) -> _Class:
        """The stand-in for a function or a class that is in a parcel."""
        if (found := self._classes.use(reference)) is None:
            if (found := self._only_name(self._table.get(reference[0]))) is None:
                found = self._class()
                found.reference = reference
            self._classes[reference] = found
        return found

    def _only_name(self, place: bytes | str | None) -> _Class | None:
        """The stand-in for what a library has, if a parcel has no more than its name."""
        if not isinstance(place, bytes) or len(place) > NAME_BYTES_MAX:
            return None
        value, *extras = self.plain(place).values()
        return (
            value if type(value) is _Class and value.parts[:1] == ["name"] and not extras else None
        )

    def _class(self, *parts: Any) -> _Class:
        return _Class("", (), {"parts": list(parts), "called": self._call, "__new__": _new})

    def _call(self, called: _Class, arguments: tuple[Any, ...]) -> Any:
        match called.name, arguments:
            case internals.MAKE_CLASS | internals.MAKE_ENUM, (*others, _, extra):
                return self._class("class", called, *others, extra)
            case internals.MAKE_TYPE_VARIABLE, (*others, _):
                arguments = tuple(others)
            case internals.MAKE_FUNCTION, (_, dict(module), *_):
                _drop(module, "__file__", "__path__", LABEL)  # those that it uses are in its state
            case internals.FILL_FUNCTION, (_, (_, dict(slots))):
                _drop(slots, internals.SUBMODULES)
            case internals.FILL_CLASS, (_, (dict(attributes), _)):
                _drop(attributes, "__firstlineno__", "__slotnames__")
        built = _Built(called, arguments)
        if len(arguments) == 2:  # it may set the state of the first, and its result be dropped
            self._calls.append(built)
        return built

    def summary(self, reference: Reference) -> _Summary:
        """That of a parcel of the current block."""
        key = reference[0]
        if key not in self._summaries:
            self._summaries[key] = None  # so a failure is not repeated for each item
            self._summaries[key] = self._summarise(reference)
        if (found := self._summaries.use(key)) is None:
            raise ValueError("the parcel has no key")
        return found

    def _summarise(self, reference: Reference) -> _Summary:
        place = self._table[reference[0]]
        try:
            content = memoryview(bytearray(self._read(place) if isinstance(place, str) else place))
        except Exception as error:
            raise _Unreadable(error) from None
        trailer = trailer_of(content)
        named, calls, unpickler = self._load(
            content[: trailer.pickle_bytes], trailer.views(content)
        )
        walk = _Walk(self)
        value = named[VALUE] if reference[1] != Role.SHARED and len(named) == 1 else named
        token = walk.whole(value, calls)
        numbers: dict[int | Reference, int] = {}
        if reference[1] == Role.COMPOSITE:
            held = unpickler.memo.copy() | unpickler.outside
            numbers = {at: walk.seen[id(one)] for at, one in held.items() if id(one) in walk.seen}
        return _Summary(token, walk.objects, id(value) in walk.seen, numbers)


class _Walk:
    """Turns values into *tokens*: bytes that no other value has, and none has as its beginning.

    An object that comes again is written as its distance from the last new one. So the token of a
    value that has nothing in common with others is the same wherever it stands, also in a parcel.
    """

    def __init__(self, keys: ItemKeys) -> None:
        self._keys = keys
        self._meetings = 0
        self._values: dict[int, bytes] = {}
        self._equals: dict[bytes, list[Reference]] = {}
        self._outlines: dict[tuple[int, int], bytes] = {}
        self.seen: dict[int, int] = {}
        self.objects = 0

    def whole(self, value: Any, calls: list[_Built]) -> bytes:
        """The token of a pickle's value, with the calls that were made only for their effects."""
        token = self.token(value)
        effects = [self.token(one) for one in calls if not one.is_seen]
        return _joined(b"!", [token, *effects]) if effects else token

    def token(self, value: Any) -> bytes:
        kind = type(value)
        if kind in SCALARS or (kind in _TEXTS and len(value) < SHARED_BYTES_MIN):
            return marshal.dumps(value, MARSHAL_VERSION)
        if kind is _Outside:
            return self._outside(value)
        if kind is _Class and value.reference is not None:
            return self._definition(value.reference)
        if known := self._values.get(id(value)) or (kind is _Built and value.token):
            return known
        before = self._meetings
        if _is_object(value) and (again := self._meet(value, 1)):
            return again
        if kind is _Built:
            value.is_seen = True
        if kind in (tuple, list) and SCALARS.issuperset(map(type, value)):
            token = _hashed(marshal.dumps(value, MARSHAL_VERSION))
        elif (parts := _parts(value)) is None:
            token = _of_text(value)
        else:
            if kind in (set, frozenset):
                parts = sorted(parts, key=partial(self._outline, depth=ORDER_DEPTH))
            token = _joined(_KINDS.get(kind, b"*"), list(map(self.token, parts)))
        if self._meetings == before:
            self._values[id(value)] = token
            if kind is _Built:  # the items of a group may share it
                value.token = token
        return token

    def _meet(self, value: object, objects: int) -> bytes:
        """Count a value with so many objects; or its token, if it has been counted."""
        self._meetings += 1
        if id(value) in self.seen:
            return b"&" + _NUMBER.pack(self.objects - self.seen[id(value)])
        self.seen[id(value)] = self.objects
        self.objects += objects
        return b""

    def _outside(self, value: _Outside) -> bytes:
        summary = self._keys.summary(value.reference)
        if value.outer is None:
            again = self._meet(value, summary.objects) if summary.objects else b""
            return again if summary.is_object and again else summary.token + again
        (way, index), number = value.place, 0
        for step in way:
            number += summary.numbers[step]
            summary = self._keys.summary(step)
        number += 0 if index == ROOT else summary.numbers[index]
        first = b"" if id(value.outer) in self.seen else b"@" + self._outside(value.outer)
        self._meetings += 1
        return first + b"&" + _NUMBER.pack(self.objects - self.seen[id(value.outer)] - number)

    def _definition(self, reference: Reference) -> bytes:
        """Equal closures have variables of their own, so they are numbered."""
        token = self._keys.summary(reference).token
        equals = self._equals.setdefault(token, [])
        if reference not in equals:
            equals.append(reference)
        return b"=" + token + _NUMBER.pack(equals.index(reference))

    def _outline(self, value: Any, depth: int) -> bytes:
        """By which the elements of a set are sorted."""
        kind = type(value)
        if kind in SCALARS or kind in _TEXTS:
            return marshal.dumps(value, MARSHAL_VERSION)
        if kind in (_Outside, _Class) and value.reference is not None:
            return self._keys.summary(value.reference).token
        if (outline := self._outlines.get((id(value), depth))) is None:
            parts = [self._outline(one, depth - 1) for one in (depth and _parts(value)) or ()]
            ordered = sorted(parts) if kind in (set, frozenset) else parts
            outline = self._outlines[id(value), depth] = _joined(b"", ordered)
        return outline


def _is_object(value: Any) -> bool:
    """Whether a function could tell it from an equal one, by changing it."""
    kind = type(value)
    if kind is _Built:
        return not value.is_value
    if kind is _Class:
        return bool(value.parts[0] == "class")
    return not value.readonly if kind is memoryview else kind in (list, dict, set, bytearray)


def _parts(value: Any) -> Iterable[Any] | None:
    """None for a text or a buffer."""
    kind = type(value)
    if kind is dict:
        return _flat(value)
    if kind in _KINDS:
        parts: Iterable[Any] = value
        return parts
    return value.parts if kind in (_Built, _Class) else None


def _flat(mapping: dict[Any, Any]) -> Iterator[Any]:
    for pair in mapping.items():
        yield from pair


def _of_text(value: str | bytes | bytearray | memoryview) -> bytes:
    """A buffer has the token of the bytes or the bytearray that it is within a pickle."""
    if isinstance(value, str):
        return _hashed(b"u", value.encode(errors="surrogatepass"))
    view = memoryview(value)
    if view.readonly and len(view) < SHARED_BYTES_MIN:
        return marshal.dumps(bytes(view), MARSHAL_VERSION)
    return _hashed(b"s" if view.readonly else b"w", view)


def _joined(kind: bytes, tokens: list[bytes]) -> bytes:
    """For a tuple or a list of numbers, it hashes what `marshal` writes."""
    return _hashed(kind + _NUMBER.pack(len(tokens)), b"".join(tokens))


def _hashed(head: bytes, rest: bytes | memoryview = b"") -> bytes:
    digest = blake3(head)
    if len(rest):
        digest.update(rest)
    return b"#" + digest.digest(KEY_BYTES)


def _drop(mapping: dict[str, Any], *names: str) -> None:
    for name in names:
        mapping.pop(name, None)
