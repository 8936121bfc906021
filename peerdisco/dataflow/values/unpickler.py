"""A restricted unpickler, which calls nothing but allow-listed constructors.

A pickle is a program: its opcodes build strings and lists, and call whatever they name. This
unpickler inherits the opcodes that only build, and looks up every call in `constructors.py` and
`program_values.py`. Anything else is refused by name, or becomes a placeholder if the records are
only displayed. It runs in Python, several times slower than the unpickler in `trust.py`, which
falls back to it.

cloudpickle writes classes that a node could not import with all their code. They are looked up like
other classes, and their code is skipped: within a definition everything is a placeholder.
"""

import pickle
import struct
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from io import BytesIO
from typing import Any, ClassVar

from peerdisco.dataflow.errors import TRUST_HINT, UnsafeRecord
from peerdisco.dataflow.values.constructors import Constructor, find_constructor, known_name
from peerdisco.dataflow.values.placeholders import Named, Placeholder
from peerdisco.dataflow.values.program_values import constructor_for, find_loaded
from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.class_ids import known_class

_LISTS, _SETS, _DICTS = (list, deque), (set,), (dict, OrderedDict, defaultdict)
_COLLECTIONS = (*_LISTS, *_SETS, *_DICTS, tuple, frozenset)

_DEFINITIONS = (*internals.MAKE_TYPES, internals.FILL_CLASS)
"""What cloudpickle calls to make a class and to give it its methods."""


_OBJECT = Constructor()
"""Stands for `object`, which old protocols name as the base of what they make."""


class _Definition:
    """A marker on the unpickler's stack for a function in `_DEFINITIONS`.

    Everything in the pickle from here until that function's call defines a class.
    """

    __slots__ = ("name",)

    def __init__(self, name: str) -> None:
        self.name = name


class RestrictedUnpickler(pickle._Unpickler):  # noqa: SLF001 - its attributes are the same in 3.11 to 3.15
    """Loads one pickle at a time. Raises UnsafeRecord, or any exception for malformed data.

    With `placeholders` nothing is refused: they replace the objects that are not built.
    """

    dispatch: ClassVar[dict[int, Callable[[Any], None]]] = dict(pickle._Unpickler.dispatch)  # noqa: SLF001 - as above
    stack: list[Any]
    metastack: list[list[Any]]
    memo: dict[int, Any]
    append: Callable[[Any], None]
    read: Callable[[int], bytes]
    readline: Callable[[], bytes]
    pop_mark: Callable[[], list[Any]]
    proto: int

    def __init__(self, file: BytesIO, *, placeholders: bool = False, **options: Any) -> None:
        super().__init__(file, **options)
        self._file = file
        self._placeholders = placeholders
        self._constructors: dict[int, Constructor] = {}
        self._program_classes: dict[int, type] = {}
        self._unfilled: dict[int, tuple[Any, Callable[[Any, Any], None]]] = {}
        self._uncalled = 0
        self._open_definitions = 0
        self._before_definition = (0, 0)
        self._from_definitions: dict[int, None] = {}

    def load(self) -> Any:
        self.read, self.readline = self._file.read, self._file.readline
        self.stack = []
        self.metastack = []
        self.append = self.stack.append
        self.proto = 0
        self._uncalled = 0
        read = self.read
        dispatch = self.dispatch
        while (opcode := read(1)) != pickle.STOP:
            dispatch[opcode[0]](self)
        if (self._uncalled or self._open_definitions) and not self._placeholders:
            raise UnsafeRecord(f"the records contain a function: {TRUST_HINT}")
        return self.stack.pop()

    def find_class(self, module: str, name: str, /) -> Any:
        """Return the value, constructor or placeholder for a global name in the pickle."""
        package, name = known_name(module, name)
        if package == "cloudpickle" and name in _DEFINITIONS:
            return self._open_definition(_Definition(name))
        if (package, name) == ("copyreg", "_reconstructor"):
            return self._register(Constructor(self._reconstruct, takes_objects=True))
        if (package, name) == ("builtins", "object"):
            return self._register(_OBJECT)
        try:
            constructor = find_constructor(module, name) or self._find_in_program(
                find_loaded(module, name)
            )
        except UnsafeRecord:  # A missing library does not matter to skipped code.
            if not self._open_definitions:
                raise
            constructor = None
        if constructor is not None:
            return self._register(constructor)
        if self._allows_placeholders():
            return Named(module, name)
        raise _refusal(module, name)

    def _find_in_program(self, found: Any) -> Constructor | None:
        constructor = constructor_for(found)
        if constructor is not None and isinstance(found, type):
            self._program_classes[id(found)] = found
        return constructor

    def _register(self, constructor: Constructor) -> Any:
        """Register a constructor, and return the object to push on the unpickler's stack.

        That object is the constructor's value if it has one, and otherwise the constructor.
        """
        if constructor.value is None:
            self._uncalled += 1
            return constructor
        self._constructors[id(constructor.value)] = constructor
        return constructor.value

    def _allows_placeholders(self) -> bool:
        return self._placeholders or self._open_definitions > 0

    def _call(self, function: Any, arguments: Any) -> Any:
        if type(arguments) is not tuple:
            raise pickle.UnpicklingError("the arguments of a call in a pickle must be a tuple")
        if type(function) is _Definition:
            self._check_structure(arguments)
            return self._define(function.name, arguments)
        if type(function) is Constructor:
            self._uncalled -= 1
            constructor: Constructor | None = function
        else:
            constructor = self._constructors.get(id(function))
        if constructor is None or constructor.call is None:
            return self._placeholder(function, arguments)
        if arguments and type(arguments[0]) is Named:
            return self._member(function, arguments)
        if (
            self._program_classes
            and not constructor.takes_objects
            and not self._is_inert(arguments)
        ):
            return self._placeholder(function, arguments)
        try:
            result = constructor.call(*arguments)
        except Exception:
            if not self._allows_placeholders():
                raise
            return Placeholder(function, arguments)
        if constructor.fill is not None:
            self._unfilled[id(result)] = result, constructor.fill
        return self._register(result) if type(result) is Constructor else result

    def _placeholder(self, function: Any, arguments: Any) -> Any:
        if self._allows_placeholders():
            return Placeholder(function, arguments)
        if type(function) is Named:
            raise _refusal(function.module, function.name)
        name = getattr(function, "__qualname__", type(function).__qualname__)
        raise UnsafeRecord(f"the records call {name} in a way that may run code: {TRUST_HINT}")

    def _member(self, function: Any, arguments: tuple[Any, ...]) -> Any:
        """Return a placeholder for an attribute of an unknown class.

        Before Python 3.11.3, enum members were pickled as such attributes.
        """
        owner, *names = arguments
        if not self._allows_placeholders():
            raise _refusal(owner.module, owner.name)
        if len(names) == 1 and type(names[0]) is str:
            return Named(owner.module, f"{owner.name}.{names[0]}")
        return Placeholder(function, arguments)

    def _is_inert(self, value: Any) -> bool:
        """Return True if a value contains no objects of the program's own classes."""
        if type(value) in _COLLECTIONS:
            return all(map(self._is_inert, value)) and (
                not isinstance(value, dict) or all(map(self._is_inert, value.values()))
            )
        return id(type(value)) not in self._program_classes

    def _check_structure(self, value: Any) -> None:
        """Refuse to unpack an object of one of the program's classes.

        Unpacking would run the object's `__iter__` method.
        """
        for part in value if type(value) is tuple else (value,):
            if id(type(part)) in self._program_classes:
                raise pickle.UnpicklingError(f"unexpected {type(part).__qualname__}")

    def _reconstruct(self, kind: Any, base: Any, state: Any) -> Any:
        """`copyreg._reconstructor`, which old protocols use in place of the NEWOBJ opcode."""
        if base is _OBJECT:
            self._uncalled -= 1
        return self._call(kind, state if base is tuple else ())

    def _open_definition(self, definition: _Definition) -> _Definition:
        if not self._open_definitions:
            self._before_definition = len(self.memo), self._uncalled
        self._open_definitions += 1
        return definition

    def _define(self, name: str, arguments: Any) -> Any:
        """Handle the call that ends a pickled class definition, and return a stand-in class.

        Returns None if the call only fills in the attributes of a class.
        """
        self._open_definitions -= 1
        if not self._open_definitions:
            start, self._uncalled = self._before_definition
            self._from_definitions.update(dict.fromkeys(range(start, len(self.memo))))
        if name == internals.MAKE_CLASS:
            _, class_name, _, attributes, tracker = arguments[:5]
            module = attributes.get("__module__")
        elif name == internals.MAKE_ENUM:
            _, _, class_name, _, module, tracker = arguments[:6]
        else:
            return None
        # This process may have sent the class itself; then it need not be found by its name.
        sent = known_class(tracker) if type(tracker) is str else None
        found = sent or find_loaded(module, class_name)
        constructor = self._find_in_program(found)
        if constructor is None and self._placeholders and name == internals.MAKE_ENUM:
            constructor = _enum_placeholder(module, class_name, arguments[3])
        return Named(module, class_name) if constructor is None else self._register(constructor)

    def _get(self, index: int) -> None:
        value = self.memo[index]
        if type(value) is _Definition:
            self._open_definition(value)
        elif type(value) is Constructor:
            self._uncalled += 1
        elif index in self._from_definitions and not self._allows_placeholders():
            self._check_rebuilt(value)
            del self._from_definitions[index]
        self.append(value)

    def _check_rebuilt(self, value: Any) -> None:
        """Raise UnsafeRecord if a value from a pickled class definition contains a placeholder."""
        if type(value) is Placeholder:
            self._placeholder(value.factory, ())
        if type(value) in _COLLECTIONS:
            for part in value.items() if isinstance(value, dict) else value:
                self._check_rebuilt(part)

    def _load_reduce(self) -> None:
        arguments = self.stack.pop()
        self.stack[-1] = self._call(self.stack[-1], arguments)

    def _load_newobj(self) -> None:
        arguments = self.stack.pop()
        kind = self.stack.pop()
        self.append(self._call(kind, arguments))

    def _load_newobj_ex(self) -> None:
        keywords = self.stack.pop()
        if type(keywords) is not dict or keywords:
            raise pickle.UnpicklingError("keyword arguments for __new__ are not supported")
        self._load_newobj()

    def _instantiate(self, kind: Any, arguments: list[Any]) -> None:
        self.append(self._call(kind, tuple(arguments)))

    def _load_build(self) -> None:
        state = self.stack.pop()
        instance = self.stack[-1]
        if type(instance) is Placeholder:
            instance.fill(state)
            return
        # Each object is filled only once, since other objects may already rely on its memory.
        _, fill = self._unfilled.pop(id(instance), (None, None))
        if fill is not None:
            self._check_structure(state)
            fill(instance, state)
        elif not self._allows_placeholders():
            raise pickle.UnpicklingError(f"a {type(instance).__qualname__} takes no state")

    def _target(self, kinds: tuple[type, ...]) -> Any:
        """Return the collection on top of the stack, after checking that it accepts items."""
        target = self.stack[-1]
        if type(target) in kinds:
            return target
        if type(target) is Placeholder:
            return target.fields if kinds is _DICTS else target.parts
        raise pickle.UnpicklingError(f"cannot add items to a {type(target).__qualname__}")

    def _load_append(self) -> None:
        value = self.stack.pop()
        self._target(_LISTS).append(value)

    def _load_appends(self) -> None:
        items = self.pop_mark()
        self._target(_LISTS).extend(items)

    def _load_setitem(self) -> None:
        value = self.stack.pop()
        key = self.stack.pop()
        self._target(_DICTS)[key] = value

    def _load_setitems(self) -> None:
        items = self.pop_mark()
        self._target(_DICTS).update(zip(items[::2], items[1::2], strict=True))

    def _load_additems(self) -> None:
        items = self.pop_mark()
        self._target(_SETS).update(items)

    def _load_binget(self) -> None:
        self._get(self.read(1)[0])

    def _load_long_binget(self) -> None:
        self._get(struct.unpack("<I", self.read(4))[0])

    def _load_get(self) -> None:
        self._get(int(self.readline()))

    def _load_bytearray8(self) -> None:
        """Read a bytearray; Python's loader would first allocate any size the pickle claims."""
        self.append(bytearray(self.read(struct.unpack("<Q", self.read(8))[0])))

    def _load_frame(self) -> None:
        self.read(8)  # The size is only a hint for buffering.

    def _load_never(self) -> None:
        raise pickle.UnpicklingError("unsupported opcode")

    dispatch |= {
        pickle.FRAME[0]: _load_frame,
        pickle.REDUCE[0]: _load_reduce,
        pickle.NEWOBJ[0]: _load_newobj,
        pickle.NEWOBJ_EX[0]: _load_newobj_ex,
        pickle.BUILD[0]: _load_build,
        pickle.APPEND[0]: _load_append,
        pickle.APPENDS[0]: _load_appends,
        pickle.SETITEM[0]: _load_setitem,
        pickle.SETITEMS[0]: _load_setitems,
        pickle.ADDITEMS[0]: _load_additems,
        pickle.BINGET[0]: _load_binget,
        pickle.LONG_BINGET[0]: _load_long_binget,
        pickle.GET[0]: _load_get,
        pickle.BYTEARRAY8[0]: _load_bytearray8,
        pickle.DUP[0]: _load_never,
        pickle.EXT1[0]: _load_never,
        pickle.EXT2[0]: _load_never,
        pickle.EXT4[0]: _load_never,
    }


def _enum_placeholder(module: str, name: str, members: dict[str, Any]) -> Constructor:
    """Return a constructor that shows an unknown enum's members by their names."""
    enum = Named(module, name)

    def member(value: Any) -> Any:
        matches = (key for key, its_value in members.items() if its_value == value)
        member_name = next(matches, None)
        if member_name is None:
            return Placeholder(enum, (value,))
        return Named(module, f"{name}.{member_name}")

    return Constructor(member, enum)


def _refusal(module: str, name: str) -> UnsafeRecord:
    module = known_name(module, name)[0] if "." not in module else module
    what = f"the records contain a {module}.{name}"
    if find_loaded(module, name) is not None or module.startswith("cloudpickle"):
        return UnsafeRecord(
            f"{what}, which may run code from the data when it is loaded: {TRUST_HINT}"
        )
    remedy = "define it in this program" if module == "__main__" else f"import {module}"
    return UnsafeRecord(
        f"{what}, which this program has not loaded. If it is a data class, a named tuple "
        f"or an enum, {remedy} before reading them; otherwise {TRUST_HINT}"
    )
