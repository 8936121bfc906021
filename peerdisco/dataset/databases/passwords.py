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
import sys
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from importlib import import_module
from itertools import count, takewhile
from types import CodeType, FunctionType, ModuleType
from typing import Any

from peerdisco.program.modules import find_own_modules, inner_imports, installed_among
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
_UNKNOWN = "{?}"
"""Stands for a part of a string that is known only when the function runs."""
_REFERENCE = re.compile(r".*\{\?\}.*|\$?\{\w*\}|%(\(\w+\))?s|\$[A-Z_]+|PGPASSWORD")
"""Matches a string that only refers to a password, or that the function completes."""
_POSSIBLE_REFERENCE = re.compile(r".*\{\}.*|PG[A-Z]+|[A-Z][A-Z\d]*(_[A-Z\d]+)+|(?i:db_password)")
"""Matches what may be a template or a variable's name, unless it is passed as the password."""
_PASSWORD_KEYWORDS = ("password", "passwd", "pwd")
_TEXT = re.compile(r"\s|^/|password(?!=)", re.IGNORECASE)
"""Finds the signs of a statement, a message, a path or a field's name in a module's string."""
_PERCENT_FIELD = re.compile(r"%%|%\(?((?<=\()\w+|)\)?[-+ #.\d]*[a-zA-Z]")
_BRACE_FIELD = re.compile(r"\{\{|\}\}|\{([^{}!:]*)[^{}]*\}")
"""These match a template's field and capture its name, or match an escape and capture nothing."""
_PASSWORD_POSITIONS = {"pymysql": 2, "MySQLdb": 2, "pymssql": 2, "cx_Oracle": 1}
"""The index of the password among the arguments of each driver's `connect`."""
_GETENV = ("getenv", "environ.get")
_PUSHING_ONE_VALUE = ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_GLOBAL", "LOAD_DEREF")


class _Keyword(str):
    """The name of a keyword argument. Its value is known to reach the call unchanged."""

    __slots__ = ()


def contains_password(function: object) -> bool:
    """Return True if a connection function evidently carries a password into the job."""
    sent_modules = _find_sent_modules()
    pending = deque[tuple[object, object, int]]([("", function, 0)])
    searched: dict[int, object] = {}  # Keeping the objects prevents their IDs from being reused.
    while pending:
        name, value, depth = pending.popleft()
        if isinstance(value, str | bytes):
            if _is_password(name if isinstance(name, str) else "", value):
                return True
        elif depth < DEPTH_MAX and id(value) not in searched and _is_sent(value, sent_modules):
            searched[id(value)] = value
            if isinstance(value, FunctionType):
                if _import_own_modules(value):
                    sent_modules = _find_sent_modules()
                parts = _list_function_parts(value, sent_modules)
            else:
                parts = _list_contents(value)
            pending.extend((name, part, depth + 1) for name, part in parts)
    return False


def _find_sent_modules() -> set[str]:
    return {"__main__", *(module.__name__ for module in find_own_modules())}


def _import_own_modules(function: FunctionType) -> bool:
    """Import the user's own modules that a function imports, as the job will do later.

    Returns True if there were any such modules that were not loaded yet.
    """
    names = [name for name in inner_imports(function) if name not in sys.modules]
    own_names = [name for name in names if not installed_among([name.partition(".")[0]])]
    for name in own_names:
        # It may not be a module, or may be importable only on the nodes.
        with suppress(Exception, SystemExit):
            import_module(name)
    return bool(own_names)


def _is_password(name: str, value: str | bytes) -> bool:
    """Return True if the value of the variable, key or keyword `name` contains a password."""
    if isinstance(value, bytes):
        return bool(value) and is_password_name(name)
    is_directory = name == "pwd" and value.startswith("/")
    is_passed = isinstance(name, _Keyword) and name.lower() in _PASSWORD_KEYWORDS
    may_refer = not is_passed and _POSSIBLE_REFERENCE.fullmatch(value)
    is_reference = is_directory or may_refer or _REFERENCE.fullmatch(value)
    is_named = bool(value) and is_password_name(name) and not is_reference
    return is_named or _IN_CONNECTION_STRING.search(value) is not None


def _is_sent(value: object, sent_modules: Collection[str]) -> bool:
    """Return True if a value is sent to the cluster as part of the job.

    The code of installed libraries is not sent, because a job refers to it only by name.
    """
    if isinstance(value, ModuleType):
        return value.__name__ in sent_modules
    if isinstance(value, FunctionType | type):
        return value.__module__ in sent_modules or "<" in value.__qualname__
    return type(value).__module__ != "os"  # A job does not contain `os.environ`.


def _list_contents(value: object) -> list[tuple[object, object]]:
    """Return the named parts of a value that are pickled with it."""
    if isinstance(value, partial):
        return [("", value.func), ("", value.args), *_as_keywords(value.keywords)]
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
    if isinstance(value, ModuleType):
        # A module is sent whole. `_collect_variables` adds the other members that are used.
        members = vars(value).items()
        return [item for item in members if isinstance(item[1], str) and not _TEXT.search(item[1])]
    parts: list[tuple[object, object]] = [("", type(value))]
    for name in ("__dict__", *getattr(type(value), "__slots__", ())):
        with suppress(AttributeError):  # Unlike getattr, this never calls a user's `__getattr__`.
            parts.append((name, object.__getattribute__(value, name)))
    return parts


def _as_keywords(arguments: Mapping[Any, object]) -> list[tuple[str, object]]:
    return [(_Keyword(name), value) for name, value in arguments.items()]


def _list_function_parts(
    function: FunctionType, sent_modules: Collection[str]
) -> list[tuple[object, object]]:
    """Return the variables, call arguments and string constants that a function uses.

    Each is a (name, value) pair. The name is empty if the value has none.
    """
    variables = _collect_variables(function, sent_modules)
    constants = [text for text in _list_constants(function.__code__) if text != function.__doc__]
    definitions = None
    with suppress(OSError, SyntaxError):  # The function was typed at a prompt, or read from a pipe.
        source = "".join(inspect.findsource(function)[0])
        definitions = _index_definitions(source).get(function.__code__.co_firstlineno)
    if definitions:
        arguments = _find_named_values(definitions, variables)
    else:
        arguments = _find_keyword_constants(function, variables)
    named = [(name.rpartition(".")[2], value) for name, value in variables.items()]
    return [*named, *arguments, *(("", text) for text in constants)]


def _collect_variables(function: FunctionType, sent_modules: Collection[str]) -> dict[str, object]:
    """Return the defaults, closure variables, globals and module members that a function uses.

    A member is also listed as `module.member`, because several modules can use the same name.
    """
    names = [name for code in _list_code(function.__code__) for name in code.co_names]
    imported = (name for name in inner_imports(function) if name in sent_modules)
    variables: dict[str, object] = {name: sys.modules[name] for name in imported}
    variables |= {
        name: function.__globals__[name] for name in names if name in function.__globals__
    }
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable is not assigned yet.
            variables[name] = cell.cell_contents
    for name in names:  # The names are in order of use, so `a.b.c` is followed too.
        for module in filter(inspect.ismodule, list(variables.values())):
            if module.__name__ in sent_modules and name in vars(module):
                variables[f"{module.__name__}.{name}"] = vars(module)[name]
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
                case ast.Assign(targets=targets, value=value):
                    assigned = _evaluate(value, known)
                    for target in targets:
                        yield from _assign(target, assigned, known)
                case ast.AnnAssign(target=target) | ast.NamedExpr(target=target):
                    yield from _assign(target, _evaluate(node.value, known), known)
                case ast.Call(func=ast.Name(id="dict")):
                    yield from _evaluate_keywords(node, known).items()
                case ast.Call():
                    if isinstance(node.func, ast.Attribute) and node.func.attr == "update":
                        known.pop(ast.unparse(node.func.value), None)  # Its contents have changed.
                    yield from _as_keywords(_evaluate_keywords(node, known))
                    yield from _as_keywords(_find_positional_password(node, known))
                    yield "", _evaluate(node, known)
                case ast.Dict() | ast.JoinedStr() | ast.BinOp():
                    yield "", _evaluate(node, known)


def _find_positional_password(call: ast.Call, known: dict[str, object]) -> dict[str, object]:
    """Find the password that a call passes as a positional argument to a known driver.

    It is returned as `{"password": value}`. The result is empty for any other call.
    """
    root, _, member = ast.unparse(call.func).partition(".")
    owner = known.get(root)
    if isinstance(owner, ModuleType):
        root = owner.__name__
    elif isinstance(owner, FunctionType | type):
        root, member = owner.__module__, member or owner.__name__
    position = _PASSWORD_POSITIONS.get(root.partition(".")[0])
    if position is None or member.lower() not in ("connect", "connection"):
        return {}
    return {"password": _get_part(_evaluate_items(call.args, known), position)}


def _assign(
    target: ast.expr, value: object, known: dict[str, object]
) -> Iterator[tuple[str, object]]:
    """Record an assignment in `known`, and yield a (name, value) pair for each target."""
    match target:
        case ast.Name(id=name):
            known[name] = value
            yield name, value
        case ast.Tuple(elts=targets) | ast.List(elts=targets):
            is_known = isinstance(value, tuple | list) and len(value) == len(targets)
            for index, inner in enumerate(targets):
                yield from _assign(inner, _get_part(value, index) if is_known else None, known)
        case ast.Attribute(attr=name):
            yield name, value
        case ast.Subscript(value=container, slice=key):
            known.pop(ast.unparse(container), None)  # Its contents have changed.
            yield str(_evaluate(key, known)), value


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
    """Return the value of a simple expression, or None if evaluating it would need a call."""
    match node:
        case ast.Constant(value=value):
            return value
        case ast.Name(id=name):
            return known.get(name)
        case ast.Attribute(value=owner, attr=key) | ast.Subscript(owner, ast.Constant(value=key)):
            container = _evaluate(owner, known)
            if isinstance(container, ModuleType):
                return known.get(f"{container.__name__}.{key!s}")
            return _get_part(container, key)
        case ast.Call(func=called, args=[_, default]) if ast.unparse(called).endswith(_GETENV):
            return _evaluate(default, known)
        case ast.Tuple(elts=items) | ast.List(elts=items):
            return _evaluate_items(items, known)
        case ast.Dict(keys=keys, values=values):
            pairs = zip(keys, values, strict=True)
            return {str(_evaluate(name, known)): _evaluate(item, known) for name, item in pairs}
    return _evaluate_string(node, known)


def _evaluate_items(items: list[ast.expr], known: dict[str, object]) -> tuple[object, ...]:
    """Return the values of a sequence's items, stopping at the first `*items`.

    The positions of the items after it are unknown.
    """
    placed = takewhile(lambda item: not isinstance(item, ast.Starred), items)
    return tuple(_evaluate(item, known) for item in placed)


def _evaluate_keywords(call: ast.Call, known: dict[str, object]) -> dict[str, object]:
    """Return the values of a call's keyword arguments, including those from `**arguments`."""
    arguments: dict[str, object] = {}
    for keyword in call.keywords:
        value = _evaluate(keyword.value, known)
        if keyword.arg:
            arguments[keyword.arg] = value
        elif isinstance(value, dict):
            arguments |= value
    return arguments


def _evaluate_string(node: ast.expr | None, known: dict[str, object]) -> object:
    """Return the result of a concatenation or a formatting, or None for any other expression."""
    match node:
        case ast.FormattedValue(value=inner):
            return _evaluate(inner, known)
        case ast.JoinedStr(values=parts):
            return _join_parts(parts, known)
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return _join_parts([left, right], known)
        case ast.BinOp(left=left, op=ast.Mod(), right=right):
            operand = _evaluate(right, known)
            positional = operand if isinstance(operand, tuple) else (operand,)
            named = operand if isinstance(operand, dict) else {}
            return _fill_template(_evaluate(left, known), _PERCENT_FIELD, positional, named)
        case ast.Call(func=ast.Attribute(value=template, attr="format"), args=items):
            positional, named = _evaluate_items(items, known), _evaluate_keywords(node, known)
            return _fill_template(_evaluate(template, known), _BRACE_FIELD, positional, named)
    return None


def _fill_template(
    template: object,
    field: re.Pattern[str],
    positional: Sequence[object],
    named: Mapping[str, object],
) -> str | None:
    """Replace a template's fields with known strings or placeholders, without running any code."""
    values = {**named, **{str(index): value for index, value in enumerate(positional)}}
    indexes = map(str, count())

    def fill(match: re.Match[str]) -> str:
        if match[1] is None:
            return match[0][0]
        return _string_or_placeholder(values.get(match[1] or next(indexes)))

    return field.sub(fill, template) if isinstance(template, str) else None


def _get_part(container: object, key: object) -> object:
    """Return an item or an attribute of a value, if it is pickled with the value."""
    if isinstance(container, tuple | list) and isinstance(key, int):
        return container[key] if key < len(container) else None
    parts = dict(_list_contents(container))
    attributes = parts.get("__dict__")
    return attributes.get(key) if isinstance(attributes, dict) else parts.get(key)


def _join_parts(parts: list[ast.expr], known: dict[str, object]) -> str:
    """Concatenate strings, with a placeholder for each part that is unknown."""
    return "".join(_string_or_placeholder(_evaluate(part, known)) for part in parts)


def _string_or_placeholder(value: object) -> str:
    return value if isinstance(value, str) else _UNKNOWN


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
                yield from zip(map(_Keyword, reversed(value)), reversed(pushed), strict=False)
            pushed = [*pushed, value] if instruction.opname in _PUSHING_ONE_VALUE else []
