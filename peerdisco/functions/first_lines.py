"""Tells from the text of a reader or a command whether it takes its first line for a header.

A file that is divided among tasks has many first lines. Such a reader would drop a row of each part
that lacks the header, and any other reader would count a repeated header as a row.
"""

import re
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType, NoneType
from typing import cast

from peerdisco.functions import shell_syntax
from peerdisco.functions.commands import MapCommand, feeds_command
from peerdisco.program.bytecode import (
    assigns_outer_state,
    code_names,
    may_use_argument,
    variables,
    walk_code,
)

HELPERS_MAX = 20
SCRIPT_BYTES_MAX = 1 << 20

_SKIPS = re.compile(
    r"\btail\s+(?:-n\s*|--lines[= ])?\+(?!1\b)\d"
    r"|\bF?NR\s*(?:>|!=|==|<|>=|<=)\s*[12]\b"
    r"|\bsed\s+(?:-\w+\s+)*['\"]?(?:1(?:,\d+)?\s*d\b|2,\\?\$\s*p|1!)"
)
_READS_HEADER = re.compile(
    r"\b(?:DictReader|read_csv|csv_reader|next|readline|readlines|islice|enumerate|skiprows"
    r"|mlr|csv[a-z]+|xsv|qsv|read)\b"
)
_HAS_NO_HEADER = re.compile(r"\b(?:fieldnames|header\s*=\s*None|names)\b")
_FIXED = (FunctionType, ModuleType, type, re.Pattern, NoneType, int, float, str, bytes, frozenset)
_LINE_TOOLS = frozenset({"cat", "cut", "grep", "sort", "tr", "uniq", "wc"})


def drops_first_line(reader: object) -> bool:
    """Return True for a map command whose first program evidently skips a header."""
    commands = shell_syntax.parse(reader.line).commands if isinstance(reader, MapCommand) else ()
    first = next((words for words in commands if words[0] not in ("cat", "set", "tr")), ())
    return bool(_SKIPS.search(" ".join(first)))


def treats_lines_alike(reader: object) -> bool:
    """Return True for the reader of a command that certainly has no use for a header."""
    if not isinstance(reader, MapCommand):
        return feeds_command(reader)  # A reduce command receives all lines, sorted.
    programs = {words[0] for words in shell_syntax.parse(reader.line).commands}
    is_plain = "$(" not in reader.line and "`" not in reader.line
    return is_plain and bool(programs) and programs <= _LINE_TOOLS


def is_stateless(mapper: object) -> bool:
    """Return True for a map function that has no way to tell its first line from later ones."""
    if not isinstance(mapper, FunctionType) or may_use_argument(mapper, 1):
        return False
    for function in _with_helpers([mapper]):
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        values = (*defaults, *(value for _, value in variables(function)))
        is_fixed = all(isinstance(value, _FIXED) or _is_constant_tuple(value) for value in values)
        if not is_fixed or assigns_outer_state(function.__code__):
            return False
    return True


def _is_constant_tuple(value: object) -> bool:
    return isinstance(value, tuple) and all(isinstance(part, _FIXED) for part in value)


def may_expect_header(reader: object, header: bytes) -> bool:
    """Return True if a reader's code handles a header, or mentions the first name in `header`."""
    text = _read_command(reader) if isinstance(reader, MapCommand) else _list_names(reader)
    if _SKIPS.search(text) or (_READS_HEADER.search(text) and not _HAS_NO_HEADER.search(text)):
        return True
    name = re.search(r"\w\w+", header.decode(errors="replace"))
    return name is not None and re.search(rf"\b{name[0]}\b", text) is not None


def _read_command(reader: MapCommand) -> str:
    """Return a command line and the text of the scripts that it names in the task's directory."""
    texts = [reader.line.replace("while read", "")]
    for words in shell_syntax.parse(reader.line).commands:
        for path in map(Path, words[:2]):
            with suppress(OSError, ValueError):
                if not path.is_absolute() and path.stat().st_size <= SCRIPT_BYTES_MAX:
                    texts.append(path.read_text(errors="replace"))
    return "\n".join(texts)


def _list_names(reader: object) -> str:
    """Return the names and constants in a reader's code, and in the helpers that it refers to."""
    target = getattr(reader, "func", reader)
    target = getattr(target, "__func__", target)
    candidates = [target] if isinstance(target, FunctionType) else vars(type(target)).values()
    names: list[str] = []
    for function in _with_helpers([one for one in candidates if isinstance(one, FunctionType)]):
        names += (name for name in code_names(function) if name != "read")
        for code in walk_code(function.__code__):
            names += (repr(value) for value in code.co_consts if isinstance(value, str | tuple))
    return " ".join(names)


def _with_helpers(functions: list[FunctionType]) -> list[FunctionType]:
    """Add the functions that these refer to, as far as they belong to the same module."""
    for function in functions:  # The list grows during the loop.
        for _, helper in variables(function):
            is_own = isinstance(helper, FunctionType) and helper.__module__ == function.__module__
            if is_own and helper not in functions and len(functions) < HELPERS_MAX:
                functions.append(cast("FunctionType", helper))
    return functions
