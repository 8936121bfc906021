"""Reads the type hints of the user's functions and classes without evaluating them.

Python compiles hints, the value of a `type` alias, and the bound and default of a type parameter
into *deferred* functions, which run only when somebody asks for the result. They may name things
that exist only for a type checker, and they may have side effects, so peerdisco never calls them
first. `inspect.signature` does, in every format, so use `signature` from this module instead.
"""

import gc
import inspect
from collections.abc import Callable
from functools import partial
from types import FunctionType, MethodType
from typing import Any, TypeGuard

from peerdisco.program.modules import OURS

_CONSTRUCTORS = ("__new__", "__init__")


def signature(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return a callable's parameters as `inspect.signature` does, but do not evaluate its hints."""
    return inspect.signature(_strip(function, follow_wrapped), follow_wrapped=False)


def _strip(function: Any, follow_wrapped: bool) -> Any:
    """Return a callable that takes the same arguments as `function`, and has no deferred hints."""
    if isinstance(function, MethodType):
        return MethodType(_strip(function.__func__, follow_wrapped), function.__self__)
    if hasattr(type(function), "peerdisco_signature_of"):  # Its `__signature__` would evaluate.
        return _strip(function.peerdisco_signature_of, follow_wrapped)
    if getattr(function, "__signature__", None) is not None:
        return function
    if follow_wrapped and not isinstance(function, type) and hasattr(function, "__wrapped__"):
        inner = inspect.unwrap(function, stop=_ends_unwrapping)
        return _strip(inner, follow_wrapped)
    if isinstance(function, FunctionType):
        return copy_without_hints(function)
    if isinstance(function, partial):
        return partial(_strip(function.func, follow_wrapped), *function.args, **function.keywords)
    methods = [inspect.getattr_static(type(function), "__call__", None)]
    if isinstance(function, type):
        methods += (vars(base).get(name) for base in function.__mro__ for name in _CONSTRUCTORS)
    for method in methods:
        if isinstance(inner := getattr(method, "__func__", method), FunctionType):
            is_bound = isinstance(function, type) or not isinstance(method, staticmethod)
            return _strip(MethodType(inner, function) if is_bound else inner, follow_wrapped)
    return function


def _ends_unwrapping(function: object) -> bool:
    return hasattr(function, "__signature__") or isinstance(function, MethodType)


def copy_without_hints(
    function: FunctionType, namespace: dict[str, Any] | None = None, cells: Any = None
) -> FunctionType:
    """Copy a function's code, defaults and attributes, optionally with other globals and cells."""
    namespace = function.__globals__ if namespace is None else namespace
    copy = FunctionType(function.__code__, namespace, closure=cells or function.__closure__)
    for name in ("name", "qualname", "module", "doc", "defaults", "kwdefaults", "dict"):
        setattr(copy, f"__{name}__", getattr(function, f"__{name}__"))
    return copy


def is_deferred(value: object) -> TypeGuard[FunctionType]:
    """Return True if `value` is a function that the compiler generated for hints or a type."""
    if not isinstance(value, FunctionType) or value.__code__.co_posonlyargcount != 1:
        return False
    return value.__code__.co_name == "__annotate__" or value.__code__.co_varnames[0] == ".format"


def annotate_of(definition: Any) -> Any:
    """Return the function that computes the hints of a function or class, or None.

    peerdisco's own hints do not count, because they name classes that other releases may lack.
    """
    if isinstance(definition, type):
        annotate = vars(definition).get("__annotate__") or vars(definition).get("__annotate_func__")
    else:
        annotate = getattr(definition, "__annotate__", None)
    is_ours = is_deferred(annotate) and str(annotate.__module__).partition(".")[0] in OURS
    return None if is_ours else annotate


def stored_hints(definition: Any) -> dict[str, Any] | None:
    """Return the hints that were assigned to a function or class or already evaluated, or None."""
    if isinstance(definition, type):
        hints = vars(definition).get(
            "__annotations__", vars(definition).get("__annotations_cache__")
        )
        return hints if isinstance(hints, dict) else None
    if not isinstance(definition, FunctionType):
        return None
    if definition.__annotate__ is None:
        return definition.__annotations__
    # A function has no attribute that shows its cache without filling it.
    names = ("__globals__", "__builtins__", "__kwdefaults__", "__dict__")
    others = {id(getattr(definition, name)) for name in names}
    parts = gc.get_referents(definition)
    return next((part for part in parts if type(part) is dict and id(part) not in others), None)
