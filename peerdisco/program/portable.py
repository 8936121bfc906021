"""Decides whether a value's pickle can be loaded by every supported version of Python."""

from types import CodeType, ModuleType, SimpleNamespace

from peerdisco.program.modules import OURS, own_modules_by_value
from peerdisco.program.pickling import Contents, home_of, new_pickler

STABLE_PACKAGES = frozenset(
    {"builtins", "collections", "copyreg", "datetime", "decimal", "functools", "operator"}
    | {"_operator", "types", "uuid", "zoneinfo", "pyarrow", "msgspec", *OURS}
)
"""The packages whose objects have the same pickles on every supported Python."""
STABLE_HELPERS = frozenset({"cloudpickle"})
"""Packages whose functions only rebuild objects, such as methods.

This is safe because code that cloudpickle sends by value is rejected separately.
"""


class _NotPortable(Exception):
    """The value contains code, or an object of a package that is not known to be stable."""


def is_portable(value: object) -> bool:
    """Return True if a value contains only data, and names only stable classes and functions."""
    pickler = new_pickler(SimpleNamespace(write=id), Contents(is_trial=True), reducer=_check)
    try:
        with own_modules_by_value():
            pickler.dump(value)
    except Exception:  # If the value cannot be pickled at all, packing the job explains why.
        return False
    return True


def _check(value: object) -> None:
    """Raise `_NotPortable` if an object's pickle may depend on the version of Python."""
    if isinstance(value, CodeType | ModuleType):
        raise _NotPortable
    is_definition = isinstance(value, type) or type(value).__name__.endswith("function")
    module = home_of(value) if is_definition else home_of(value) or type(value).__module__
    if isinstance(value, type) and value.__module__ == "builtins":  # NoneType has no name there.
        return
    if module.partition(".")[0] not in STABLE_PACKAGES | STABLE_HELPERS:
        raise _NotPortable
