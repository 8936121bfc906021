"""Finds a password in a connection function, before the function is sent to the cluster.

A function travels with its constants, its defaults and the values of the variables that it uses.
So do the functions and variables that it takes from other modules of the user's program.
The function cannot be called on the client, so its source and those values are searched instead.
A password that the function fetches while it runs, as from `os.environ`, is not part of the job.
"""

from __future__ import annotations

import ast
import dis
import inspect
import re
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from types import CodeType, FunctionType, ModuleType

from peerdisco.program.modules import find_own_modules
from peerdisco.spec.variables import is_password_name

DEPTH_MAX = 8
"""How far containers, objects and helper functions are followed."""
SOURCES_CACHED_MAX = 16
ITEMS_MAX = 200
"""A larger container is taken to be data, and is not searched."""

_IN_CONNECTION_STRING = re.compile(
    r"://[^\s/:]*:(?![{%$])[^\s/]+@|\b(password|pwd)='?\w", re.IGNORECASE
)
"""Matches a connection string with a password, but not a template that a task fills in."""
_REFERENCE = re.compile(
    r".*\{\}.*|\$?\{\w+\}|%(\(\w+\))?s|\$[A-Z_]+|[A-Z]+(_[A-Z]+)+|PGPASSWORD|(?i:db_password)"
)
"""Matches a template or the name of an environment variable, which only refer to a password."""
_GETENV = ("getenv", "environ.get")
_PUSHING_ONE_VALUE = ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_GLOBAL", "LOAD_DEREF")


def contains_password(function: object) -> bool:
    """Return True if a connection function evidently carries a password into the job."""
    sent_modules = {"__main__", *(module.__name__ for module in find_own_modules())}
    pending = deque[tuple[object, object, int]]([("", function, 0)])
    searched: dict[int, object] = {}  # Keeping the objects prevents their IDs from being reused.
    while pending:
        name, value, depth = pending.popleft()
        if isinstance(value, str | bytes):
            if _is_password(str(name), value):
                return True
        elif depth < DEPTH_MAX and id(value) not in searched and _is_sent(value, sent_modules):
            searched[id(value)] = value
            if isinstance(value, FunctionType):
                parts = _list_function_parts(value, sent_modules)
            else:
                parts = _list_contents(value)
            pending.extend((name, part, depth + 1) for name, part in parts)
    return False


def _is_password(name: str, value: str | bytes) -> bool:
    """Return True if the value of the variable, key or keyword `name` contains a password."""
    if isinstance(value, bytes):
        return bool(value) and is_password_name(name)
    is_directory = name == "pwd" and value.startswith("/")
    is_reference = is_directory or _REFERENCE.fullmatch(value)
    is_named = bool(value) and is_password_name(name) and not is_reference
    return is_named or _IN_CONNECTION_STRING.search(value) is not None


def _is_sent(value: object, sent_modules: Collection[str]) -> bool:
    """Return False for the code of installed libraries, of which a job contains only the name."""
    if isinstance(value, ModuleType):
        return value.__name__ in sent_modules
    if isinstance(value, FunctionType | type):
        return value.__module__ in sent_modules or "<" in value.__qualname__
    return type(value).__module__ != "os"  # A job does not contain `os.environ`.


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
    if isinstance(value, type):
        return [item for item in vars(value).items() if item[0] != "__doc__"]
    if isinstance(value, ModuleType):  # `_collect_variables` finds the members that are used.
        return []
    parts: list[tuple[object, object]] = [("", type(value))]
    for name in ("__dict__", *getattr(type(value), "__slots__", ())):
        with suppress(AttributeError):  # Unlike getattr, this never calls a user's `__getattr__`.
            parts.append((name, object.__getattribute__(value, name)))
    return parts


def _list_function_parts(
    function: FunctionType, sent_modules: Collection[str]
) -> list[tuple[object, object]]:
    """Return the variables, arguments and strings of a function, each with its name or ""."""
    variables = _collect_variables(function, sent_modules)
    constants = [text for text in _list_constants(function.__code__) if text != function.__doc__]
    try:
        definitions = _index_definitions("".join(inspect.findsource(function)[0]))
        own_definitions = definitions.get(function.__code__.co_firstlineno, [])
        arguments = list(_find_named_values(own_definitions, variables))
    except (OSError, SyntaxError):  # The function was typed at a prompt, or read from a pipe.
        arguments = list(_find_keyword_constants(function, variables))
    return [*variables.items(), *arguments, *(("", text) for text in constants)]


def _collect_variables(function: FunctionType, sent_modules: Collection[str]) -> dict[str, object]:
    """Return the defaults, closure variables, globals and module members that a function uses."""
    names = [name for code in _list_code(function.__code__) for name in code.co_names]
    variables = {name: function.__globals__[name] for name in names if name in function.__globals__}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable is not assigned yet.
            variables[name] = cell.cell_contents
    for name in names:  # The names are in order of use, so `a.b.c` is followed too.
        for module in filter(inspect.ismodule, list(variables.values())):
            if module.__name__ in sent_modules and name in vars(module):
                variables.setdefault(name, vars(module)[name])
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
    definitions: list[ast.AST], variables: dict[str, object]
) -> Iterator[tuple[str, object]]:
    """Yield the known values that a function passes by keyword, stores or formats."""
    known = dict(variables)
    for definition in definitions:
        for node in ast.walk(definition):
            match node:
                case (
                    ast.Assign(targets=[ast.Name(id=name)], value=value)
                    | ast.AnnAssign(target=ast.Name(id=name), value=value)
                ):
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


@lru_cache(SOURCES_CACHED_MAX)
def _index_definitions(source: str) -> dict[int, list[ast.AST]]:
    """Return the functions and lambdas in a module's source, by the number of their first line."""
    definitions: dict[int, list[ast.AST]] = {}
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.FunctionDef | ast.Lambda):
            first_line = min(part.lineno for part in (node, *getattr(node, "decorator_list", ())))
            definitions.setdefault(first_line, []).append(node)
    return definitions


def _evaluate(node: ast.expr | None, known: dict[str, object]) -> object:
    """Return the value of a simple expression, or None if only a call could tell."""
    match node:
        case ast.Constant(value=value):
            return value
        case ast.Name(id=name):
            return known.get(name)
        case ast.Attribute(value=owner, attr=key) | ast.Subscript(owner, ast.Constant(value=key)):
            container = _evaluate(owner, known)
            if isinstance(container, ModuleType):
                return known.get(str(key))
            return _get_part(container, key)
        case ast.Call(func=called, args=[_, default]) if ast.unparse(called).endswith(_GETENV):
            return _evaluate(default, known)
        case ast.FormattedValue(value=inner):
            return _evaluate(inner, known)
        case ast.JoinedStr(values=parts):
            return _join_parts(parts, known)
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return _join_parts([left, right], known)
    return None


def _get_part(container: object, key: object) -> object:
    """Return an item or an attribute of a value, if it is pickled with the value."""
    parts = dict(_list_contents(container))
    attributes = parts.get("__dict__")
    return attributes.get(key) if isinstance(attributes, dict) else parts.get(key)


def _join_parts(parts: list[ast.expr], known: dict[str, object]) -> str:
    """Concatenate strings, with a placeholder for each part that is unknown."""
    values = (_evaluate(part, known) for part in parts)
    return "".join(value if isinstance(value, str) else "{}" for value in values)


def _find_keyword_constants(
    function: FunctionType, variables: dict[str, object]
) -> Iterator[tuple[str, object]]:
    """Yield the simple keyword arguments of a function's calls, without needing its source.

    The byte code of a call pushes the arguments, and then a tuple with their keywords.
    """
    for code in _list_code(function.__code__):
        pushed: list[object] = []
        for instruction in dis.get_instructions(code):
            value = variables.get(str(instruction.argval))
            if instruction.opcode in dis.hasconst:
                value = code.co_consts[instruction.arg or 0]
            if isinstance(value, tuple):
                yield from zip(map(str, reversed(value)), reversed(pushed), strict=False)
            pushed = [*pushed, value] if instruction.opname in _PUSHING_ONE_VALUE else []
