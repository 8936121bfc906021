"""What counts of a function's byte code, and which globals it reads; for `fingerprint.py`."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from itertools import pairwise, takewhile
from types import CodeType

from peerdisco.program.modules import codes

INCIDENTAL = frozenset({"__firstlineno__", "__static_attributes__"})
"""What Python 3.13 adds to a class: its line, and names in the order of a set."""

_GLOBAL_OPCODES = frozenset(
    {"LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"}
)
_ATTRIBUTE_OPCODES = frozenset({"LOAD_ATTR", "LOAD_METHOD"})


def code_parts(code: CodeType) -> tuple[object, ...]:
    """All that a code object does, without its file and its lines."""
    is_class = "__firstlineno__" in code.co_names
    return (
        (code.co_name, code.co_qualname, code.co_flags),
        (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount),
        (code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars),
        code.co_exceptiontable,
        *(_class_steps(code) if is_class else (code.co_code, code.co_consts)),
    )


def _class_steps(code: CodeType) -> Iterator[object]:
    """The steps in the body of a class, with their constants: its line is one of these."""
    for step, following in pairwise([*_steps(code), None]):
        assert step is not None
        if following and following.opname == "STORE_NAME" and following.argval in INCIDENTAL:
            yield None
        else:
            yield step.opname, step.argval if step.opcode in dis.hasconst else step.arg


def global_uses(code: CodeType) -> list[tuple[str, ...]]:
    """Each use of a global, with the attributes that are then read: `a.b.c()` is (a, b, c)."""
    uses: dict[tuple[str, ...], None] = {}
    for one in codes(code):
        steps = _steps(one)
        for at, step in enumerate(steps):
            if step.opname in _GLOBAL_OPCODES:
                later = map(steps.__getitem__, range(at + 1, len(steps)))
                reads = takewhile(_reads_attribute, later if step.opname[:4] == "LOAD" else ())
                uses[step.argval, *(read.argval for read in reads)] = None
    return list(uses)


def _reads_attribute(step: dis.Instruction) -> bool:
    return step.opname in _ATTRIBUTE_OPCODES


def _steps(code: CodeType) -> list[dis.Instruction]:
    return [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
