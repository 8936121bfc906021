"""All that peerdisco uses of cloudpickle beyond its public interface.

Without any of it, classes would silently lose their identity between tasks. So `load` checks for
all of it, and refuses a cloudpickle that lacks some. Importing this file does not load cloudpickle.
"""

from __future__ import annotations

from collections.abc import Callable, MutableMapping
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Any

MODULE = "cloudpickle.cloudpickle"
"""The module of the private cloudpickle functions that pickles name."""

MAKE_FUNCTION = "_make_function"
"""Takes a function's code, and the globals that all functions of its module share."""
FILL_FUNCTION = "_function_setstate"
MAKE_CLASS = "_make_skeleton_class"
MAKE_ENUM = "_make_skeleton_enum"
MAKE_TYPE_VARIABLE = "_make_typevar"
FILL_CLASS = "_class_setstate"
MAKE_MODULE = "dynamic_subimport"
IMPORT_MODULE = "subimport"
FIND_BUILTIN_TYPE = "_builtin_type"
MAKE_TYPES = (MAKE_CLASS, MAKE_ENUM)
"""The functions that rebuild a class. Their last argument but one is its id."""

SUBMODULES = "_cloudpickle_submodules"
"""The key of the imported submodules in the state of a function."""

_CLASSES, _IDS = "_DYNAMIC_CLASS_TRACKER_BY_ID", "_DYNAMIC_CLASS_TRACKER_BY_CLASS"
_ALL = (
    *(MAKE_FUNCTION, FILL_FUNCTION, *MAKE_TYPES, MAKE_TYPE_VARIABLE, FILL_CLASS, MAKE_MODULE),
    *(IMPORT_MODULE, FIND_BUILTIN_TYPE, _CLASSES, _IDS),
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
    found: Callable[..., Any] = getattr(load(), name)
    return found


def classes() -> MutableMapping[str, type]:
    """Return cloudpickle's mapping from class ids to the classes that were pickled by value.

    All pickles with the same class id unpickle to the same class object.
    """
    found: MutableMapping[str, type] = getattr(load(), _CLASSES)
    return found


def class_ids() -> MutableMapping[type, str]:
    """Return cloudpickle's mapping from classes that were pickled by value to their ids."""
    found: MutableMapping[type, str] = getattr(load(), _IDS)
    return found
