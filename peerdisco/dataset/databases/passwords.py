"""Finds a password in a connection function, before the function is sent to the cluster.

A function travels with its constants, its defaults and the values of the variables that it uses.
The function cannot be called on the client, so its source and those values are searched instead.
A password that the function fetches while it runs, as from `os.environ`, is not part of the job.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, ModuleType

from peerdisco.spec.variables import is_password_name

DEPTH_MAX = 6
"""How far containers, objects and helper functions are followed."""
ITEMS_MAX = 200
"""A larger container is taken to be data, and is not searched."""

_IN_CONNECTION_STRING = re.compile(
    r"://[^\s/:]*:(?![{%$])[^\s/]+@|\b(password|pwd)='?\w", re.IGNORECASE
)
"""Matches a connection string with a password, but not a template that a task fills in."""
_PLACEHOLDER = re.compile(r"\{\w*\}|%(\(\w+\))?s")


def contains_password(function: object) -> bool:
    """Return True if a connection function evidently carries a password into the job."""
    return any(_find_passwords("", function, DEPTH_MAX))


def _find_passwords(name: str, value: object, depth: int) -> Iterator[str]:
    """Yield the passwords in a value, which is stored under the variable, key or keyword `name`."""
    if isinstance(value, str):
        is_named = is_password_name(name) and not _PLACEHOLDER.fullmatch(value)
        if value and (is_named or _IN_CONNECTION_STRING.search(value)):
            yield value
    elif depth and isinstance(value, FunctionType):
        yield from _search_function(value, depth - 1)
    elif depth:
        for inner_name, inner in _list_contents(value):
            yield from _find_passwords(str(inner_name), inner, depth - 1)


def _list_contents(value: object) -> list[tuple[object, object]]:
    """Return the named parts of a value that are pickled with it."""
    if isinstance(value, partial):
        return [("", value.func), ("", value.args), *value.keywords.items()]
    if inspect.ismethod(value):
        return [("", value.__self__), ("", value.__func__)]
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return list(zip(value._fields, value, strict=True))
    if isinstance(value, dict | list | tuple):
        if len(value) > ITEMS_MAX:
            return []
        return list(value.items()) if isinstance(value, dict) else [("", item) for item in value]
    if isinstance(value, type):  # Other classes are pickled by their names.
        is_own = value.__module__ == "__main__" or "<locals>" in value.__qualname__
        return [item for item in vars(value).items() if is_own and item[0] != "__doc__"]
    if isinstance(value, ModuleType) or type(value).__module__ == "os":
        return []
    return [("", type(value)), *getattr(value, "__dict__", {}).items()]


def _search_function(function: FunctionType, depth: int) -> Iterator[str]:
    variables = _collect_variables(function)
    constants = [text for text in _list_constants(function.__code__) if text != function.__doc__]
    try:
        source = "".join(inspect.findsource(function)[0])
        named = [*variables.items(), *_find_named_values(function, ast.parse(source), variables)]
    except (OSError, SyntaxError):  # The function was typed at a prompt, or read from a pipe.
        source = ""
        named = [*variables.items(), *_guess_named_values(function, constants)]
    # A function of an importable module is sent by its name. Each node then computes the module's
    # globals itself, so only the text of the module can give a password away.
    is_imported = function.__module__ != "__main__" and "<" not in function.__qualname__
    for name, value in [*named, *(("", text) for text in constants)]:
        if isinstance(value, FunctionType) and value.__module__ != function.__module__:
            continue
        for password in _find_passwords(name, value, depth):
            if not is_imported or password in source:
                yield password


def _collect_variables(function: FunctionType) -> dict[str, object]:
    """Return the defaults, closure variables and globals of a function, by name."""
    names = [name for code in _list_code(function.__code__) for name in code.co_names]
    variables = {name: function.__globals__[name] for name in names if name in function.__globals__}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable is not assigned yet.
            variables[name] = cell.cell_contents
    for parameter in inspect.signature(function).parameters.values():
        if parameter.default is not parameter.empty:
            variables[parameter.name] = parameter.default
    return variables


def _list_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_code(constant)


def _list_constants(code: CodeType) -> Iterator[str]:
    """Yield the strings in compiled code, which include the keywords of its calls."""
    for inner in _list_code(code):
        for constant in inner.co_consts:
            items = constant if isinstance(constant, tuple) else (constant,)
            yield from (item for item in items if isinstance(item, str))


def _find_named_values(
    function: FunctionType, module: ast.Module, variables: dict[str, object]
) -> Iterator[tuple[str, object]]:
    """Yield the known values that a function passes by keyword, stores or formats."""
    known = dict(variables)
    for definition in _find_definitions(function, module):
        for node in ast.walk(definition):
            match node:
                case ast.Assign(targets=[ast.Name(id=name)], value=value):
                    known[name] = _evaluate(value, known)
                    yield name, known[name]
                case ast.Assign(targets=[ast.Subscript(slice=ast.Constant(value=key))]):
                    yield str(key), _evaluate(node.value, known)
                case ast.keyword(arg=str(name), value=value):
                    yield name, _evaluate(value, known)
                case ast.Dict(keys=keys, values=values):
                    for key_node, value in zip(keys, values, strict=True):
                        yield str(_evaluate(key_node, known)), _evaluate(value, known)
                case ast.JoinedStr() | ast.BinOp():
                    yield "", _evaluate(node, known)


def _find_definitions(function: FunctionType, module: ast.Module) -> Iterator[ast.AST]:
    for node in ast.walk(module):
        if isinstance(node, ast.FunctionDef | ast.Lambda):
            first_line = min(part.lineno for part in (node, *getattr(node, "decorator_list", ())))
            if first_line == function.__code__.co_firstlineno:
                yield node


def _evaluate(node: ast.expr | None, known: dict[str, object]) -> object:
    """Return the value of a simple expression, or None if only a call could tell."""
    match node:
        case ast.Constant(value=value):
            return value
        case ast.Name(id=name):
            return known.get(name)
        case ast.Attribute(value=owner, attr=key) | ast.Subscript(owner, ast.Constant(value=key)):
            contents = _list_contents(_evaluate(owner, known))
            return next((value for name, value in contents if name == key), None)
        case ast.FormattedValue(value=inner):
            return _evaluate(inner, known)
        case ast.JoinedStr(values=parts):
            return _join_parts(parts, known)
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return _join_parts([left, right], known)
    return None


def _join_parts(parts: list[ast.expr], known: dict[str, object]) -> str:
    """Concatenate strings, with a placeholder for each part that is unknown."""
    values = (_evaluate(part, known) for part in parts)
    return "".join(value if isinstance(value, str) else "{}" for value in values)


def _guess_named_values(function: FunctionType, constants: list[str]) -> list[tuple[str, object]]:
    """Without source, suspect a function that names a password but never fetches a value."""
    names = {name for code in _list_code(function.__code__) for name in code.co_names}
    if names & {"environ", "getenv", "open", "read_text", "get_password"}:
        return []
    return [(text, text) for text in constants if is_password_name(text)]
