"""Loads the results of consecutive items from one frame of a record stream.

A result that cannot be loaded does not affect the others. The frame is a pickle of plain data,
`Results`. It contains numbers and strings directly, and any other value as a separate pickle. In
those pickles, a class of the user's program is only a cloudpickle skeleton: its name and the ID by
which the submitting program knows it. The frame contains each full class once, for other programs.
`peerdisco/worker/items/results.py` writes these frames.
"""

import io
import pickle
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from peerdisco.dataflow.errors import TRUST_HINT, CorruptRecords, UnsafeRecord
from peerdisco.dataflow.values.exceptions import exception_in
from peerdisco.dataflow.values.trust import loads_untrusted
from peerdisco.errors import PeerdiscoError
from peerdisco.program import class_ids
from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.stored_code import CheckingUnpickler
from peerdisco_common.terminal import escape_text

Raised = tuple[str, str, bytes, bytes]
"""An exception: its last line, its traceback, its pickle, and what `exception_in` takes."""

Results = tuple[int, list[Any], dict[int, bytes], dict[int, Raised], dict[str, bytes]]
"""The content of one frame of results.

(first item's number, values, pickles by position, exceptions by position, whole classes by id).
A value is None where a pickle or an exception has its position.
"""

MAP_TRUST_HINT = "open the map with Map(name, trusted=True) if you trust every node of this cluster"


@dataclass(frozen=True, slots=True, repr=False)
class Failure:
    """The result of an item that failed.

    The cause of its exception contains the traceback from the node.
    """

    exception: BaseException

    def __repr__(self) -> str:
        return f"Failure({self.exception!r})"


class ItemError(PeerdiscoError):
    """Replaces an item's exception or value if that cannot be loaded in this program."""


class RemoteTraceback(Exception):
    """The cause of an item's exception: its traceback on the node, as text."""

    def __str__(self) -> str:
        return f'\n"""\n{escape_text(self.args[0])}"""'


def load_results(
    data: bytes, *, trusted: bool, placeholders: bool = False, refuses: bool = True
) -> tuple[int, list[Any]]:
    """Return the number of a frame's first item, and all its results. Raises CorruptRecords.

    A value that needs trust raises UnsafeRecord with `refuses`, and otherwise becomes a Failure.
    """
    try:
        first, values, pickles, raised, classes = msgspec.convert(loads_untrusted(data), Results)
    except (msgspec.ValidationError, UnsafeRecord) as error:
        raise CorruptRecords(f"the results of items are damaged: {error}") from None
    if not all(0 <= position < len(values) for position in (*pickles, *raised)):
        raise CorruptRecords(
            "the results of items are damaged: a result is stored at the wrong position"
        )
    loads = loader_for(classes, trusted=trusted, placeholders=placeholders)
    for position, pickled in pickles.items():
        try:
            values[position] = loads(pickled)
        except (Exception, SystemExit) as error:
            if refuses and isinstance(error, UnsafeRecord):
                raise
            values[position] = Failure(_unloadable(first + position, error))
    for position, encoded_error in raised.items():
        values[position] = Failure(_exception(encoded_error, loads if trusted else None))
    return first, values


def loader_for(
    classes: dict[str, bytes], *, trusted: bool, placeholders: bool = False, is_old: bool = False
) -> Callable[[bytes], Any]:
    """Return a function that unpickles results, given the pickled classes that came with them.

    Pass `is_old` for results of an earlier run, whose classes may have been redefined since.
    """
    if not trusted:
        return partial(loads_untrusted, placeholders=placeholders)
    return _Classes(classes, is_old=is_old).loads if classes else class_ids.loads


def _unloadable(number: int, error: BaseException) -> BaseException:
    if isinstance(error, UnsafeRecord):
        reason = str(error).replace("the records contain", "it contains")
        return ItemError(
            f"the result of item {number} is not loaded: "
            + reason.replace(TRUST_HINT, MAP_TRUST_HINT)
        )
    error.add_note(f"The result of item {number} cannot be unpickled in this program.")
    return error.with_traceback(None)


def _exception(raised: Raised, loads: Callable[[bytes], Any] | None) -> BaseException:
    line, trace, pickled, data = raised
    try:
        error = loads(pickled) if loads is not None and pickled else None
    except Exception, SystemExit:
        error = None
    if not isinstance(error, BaseException):
        error = exception_in(data)
    if error is None:
        hint = "" if loads is not None else f" (for the exception itself, {MAP_TRUST_HINT})"
        error = ItemError(escape_text(line) + hint)
    object.__setattr__(error, "__cause__", RemoteTraceback(trace))  # its class may be frozen
    return error


class _Classes:
    """Resolves the classes that trusted pickled results refer to.

    Classes that this program has already loaded are not modified.
    """

    def __init__(self, whole: dict[str, bytes], *, is_old: bool) -> None:
        self._whole = whole
        self._is_old = is_old
        self.known = internals.classes()
        self._found: dict[str, Any] = {}

    def loads(self, data: bytes) -> Any:
        loader = _ResultUnpickler(data)
        loader.classes = self
        return loader.load()

    def find(self, _: Any, name: str, __: Any, names: dict[str, str], key: str, *___: Any) -> Any:
        """Return the class that a cloudpickle skeleton refers to, preferring a loaded class."""
        if key not in self._found:
            from peerdisco.dataflow.values.program_values import find_loaded

            module = names["__module__"]
            named = find_loaded(module, name)
            known = class_ids.known_class(key)
            if not self._is_old:
                resolved = known or named
            elif isinstance(named, type):
                resolved = named
            else:
                resolved = known or self._redefined(key, module, name.rpartition(".")[2])
            if not isinstance(resolved, type):
                if not self._whole.get(key):
                    raise pickle.UnpicklingError(
                        f"this program has no class {names['__module__']}.{name}, and it could not "
                        "be sent with the result: define or import it here"
                    )
                resolved = _ClassUnpickler(self._whole[key], self.known).load()
            self._found[key] = resolved
        return self._found[key]

    def _redefined(self, key: str, module: str, name: str) -> type | None:
        """Find the one class with this name, preferring one that also has the same fields."""
        namesakes = {
            class_id: kind
            for class_id, kind in list(self.known.items())
            if (kind.__module__, kind.__name__) == (module, name)
        }
        prefix = key[: class_ids.NAME_CHARACTERS]
        alike = [kind for class_id, kind in namesakes.items() if class_id.startswith(prefix)]
        candidates = alike or list(namesakes.values())
        return candidates[0] if len(set(map(id, candidates))) == 1 else None


class _ResultUnpickler(class_ids.RecordUnpickler):
    classes: _Classes

    def find_class(self, module: str, name: str, /) -> Any:
        if (module, name) == (internals.MODULE, internals.MAKE_CLASS):
            return self.classes.find
        return super().find_class(module, name)


class _ClassUnpickler(CheckingUnpickler):
    """Unpickles a class definition without modifying classes that are already loaded.

    By default, cloudpickle would replace their methods.
    """

    def __init__(self, data: bytes, known: Mapping[str, type]) -> None:
        super().__init__(io.BytesIO(data))
        self._known = {id(kind): kind for kind in list(known.values())}

    def find_class(self, module: str, name: str, /) -> Any:
        loaded = super().find_class(module, name)
        if (module, name) != (internals.MODULE, internals.FILL_CLASS):
            return loaded
        return lambda kind, state: kind if id(kind) in self._known else loaded(kind, state)
