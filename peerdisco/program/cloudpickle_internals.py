"""Lists every private name of cloudpickle that peerdisco depends on.

If one of these names disappeared, classes would silently lose their identity between tasks. `load`
therefore rejects a cloudpickle that lacks any. Importing this module does not import cloudpickle.
"""

from collections.abc import Callable, MutableMapping
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Any

MODULE = "cloudpickle.cloudpickle"
"""The module of the private cloudpickle functions that pickles name."""

MAKE_FUNCTION = "_make_function"
"""The cloudpickle function that rebuilds a function from its code and its module's globals."""
FILL_FUNCTION = "_function_setstate"
MAKE_CLASS = "_make_skeleton_class"
MAKE_ENUM = "_make_skeleton_enum"
GET_ID = "_get_or_create_tracker_id"
TRACK = "_lookup_class_or_track"
"""The cloudpickle function that returns the object with a known id, or else its last argument."""
IS_BY_NAME = "_should_pickle_by_reference"
FIND_SUBMODULES = "_find_imported_submodules"
FILL_CLASS = "_class_setstate"
MAKE_MODULE = "dynamic_subimport"
IMPORT_MODULE = "subimport"
FIND_BUILTIN_TYPE = "_builtin_type"
MAKE_TYPES = (MAKE_CLASS, MAKE_ENUM)
"""The cloudpickle functions that rebuild a class. The class id is the second-to-last argument."""

SUBMODULES = "_cloudpickle_submodules"
"""The key of the imported submodules in the state of a function."""

_CLASSES = "_DYNAMIC_CLASS_TRACKER_BY_ID"
_IDS = "_DYNAMIC_CLASS_TRACKER_BY_CLASS"
_ALL = (
    *(MAKE_FUNCTION, FILL_FUNCTION, *MAKE_TYPES, GET_ID, TRACK, FILL_CLASS, MAKE_MODULE),
    *(IMPORT_MODULE, FIND_BUILTIN_TYPE, FIND_SUBMODULES, IS_BY_NAME, _CLASSES, _IDS),
)


@cache
def load() -> ModuleType:
    """Import cloudpickle's inner module. Raises ImportError if it lacks a name that we need."""
    module = import_module(MODULE)
    if missing := [name for name in _ALL if not hasattr(module, name)]:
        raise ImportError(
            f"cloudpickle {import_module('cloudpickle').__version__} lacks {', '.join(missing)}, "
            "which peerdisco needs: install 'cloudpickle==3.1.*', or a newer peerdisco"
        )
    return module


def function(name: str) -> Callable[..., Any]:
    """Return the private cloudpickle function called `name`."""
    private_function: Callable[..., Any] = getattr(load(), name)
    return private_function


def classes() -> MutableMapping[str, type]:
    """Return cloudpickle's mapping from class ids to the classes that were pickled by value.

    All pickles with the same class id unpickle to the same class object.
    """
    classes_by_id: MutableMapping[str, type] = getattr(load(), _CLASSES)
    return classes_by_id


def class_ids() -> MutableMapping[type, str]:
    """Return cloudpickle's mapping from classes that were pickled by value to their ids."""
    ids_by_class: MutableMapping[type, str] = getattr(load(), _IDS)
    return ids_by_class


@dataclass(frozen=True, slots=True)
class CallOnLoad:
    """An object that is unpickled as the result of calling `function(*arguments)`."""

    function: Callable[..., Any]
    arguments: tuple[Any, ...]

    def __reduce__(self) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        return self.function, self.arguments


def own_module(name: str) -> CallOnLoad:
    """Return an object that a task unpickles as the user's module, and others as an empty one."""
    return CallOnLoad(function(MAKE_MODULE), (name, {}))
