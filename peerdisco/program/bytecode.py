"""Reads the byte code of users' functions: which names they use, and how.

No other module knows instructions, so this is the one to check against a new Python. From 3.13 on,
one instruction may load or store two variables.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise, takewhile
from types import CodeType, FunctionType, TracebackType
from typing import Literal

INCIDENTAL = frozenset({"__firstlineno__", "__static_attributes__"})
"""The attributes that Python 3.13 adds to a class: its first line, and names in set order."""

_GLOBAL_OPCODES = frozenset(
    {"LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"}
)
_CONSTANT_OPCODES = ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT")
_IMPORT = dis.opmap["IMPORT_NAME"]


def codes(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and, recursively, the code of the functions and classes inside it."""
    yield code
    for part in code.co_consts:
        if isinstance(part, CodeType):
            yield from codes(part)


def code_names(function: FunctionType) -> list[str]:
    """Return the distinct global, attribute and imported names in a function's code."""
    return list({name: None for code in codes(function.__code__) for name in code.co_names})


def code_texts(function: FunctionType) -> list[str]:
    """Return the string constants in a function's code, including its nested functions."""
    return [
        constant
        for code in codes(function.__code__)
        for constant in code.co_consts
        if type(constant) is str
    ]


def code_parts(code: CodeType) -> tuple[object, ...]:
    """Return the parts that define a code object's behaviour, without file and line numbers."""
    is_class = "__firstlineno__" in code.co_names
    return (
        (code.co_name, code.co_qualname, code.co_flags),
        (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount),
        (code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars),
        code.co_exceptiontable,
        *(_class_steps(code) if is_class else (code.co_code, code.co_consts)),
    )


def _class_steps(code: CodeType) -> Iterator[object]:
    """The instructions of a class body with their constants, except for the incidental ones."""
    for step, following in pairwise([*_steps(code), None]):
        assert step is not None
        if following and following.opname == "STORE_NAME" and following.argval in INCIDENTAL:
            yield None
        else:
            yield step.opname, step.argval if step.opcode in dis.hasconst else step.arg


def variables(function: FunctionType) -> Iterator[tuple[str, object]]:
    """Yield (description, value) for each closure variable and global that a function uses."""
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            yield f"closure variable {name!r}", cell.cell_contents
    for name in sorted(function.__globals__.keys() & code_names(function)):
        yield f"global {name!r}", function.__globals__[name]


def import_statements(function: FunctionType) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield (module, imported names) for each import statement inside a function.

    `from a import b` yields `('a', ('b',))`, and `import a` yields `('a', ())`. A relative import
    keeps its leading dots.
    """
    for code in codes(function.__code__):
        if _IMPORT not in code.co_code[::2]:  # decoding is slow
            continue
        loaded: list[object] = []
        for step in _steps(code):
            if step.opname in _CONSTANT_OPCODES:
                loaded = [*loaded[-1:], step.argval]
            elif step.opname == "IMPORT_NAME" and len(loaded) == 2:
                level, names = loaded
                if isinstance(level, int):  # else an unknown opcode has loaded it
                    yield "." * level + step.argval, names if isinstance(names, tuple) else ()


def global_uses(code: CodeType, *, only_reads: bool = False) -> list[tuple[str, ...]]:
    """Return each use of a global in `code`, with the attributes that are read from it.

    For example, `a.b.c()` results in `('a', 'b', 'c')`. `only_reads` excludes assignments, and
    names in class bodies, which may be local.
    """
    opcodes = {"LOAD_GLOBAL"} if only_reads else _GLOBAL_OPCODES
    uses: dict[tuple[str, ...], None] = {}
    for block in codes(code):
        steps = _steps(block)
        for index, step in enumerate(steps):
            if step.opname in opcodes:
                later = map(steps.__getitem__, range(index + 1, len(steps)))
                reads = takewhile(_reads_attribute, later if step.opname[:4] == "LOAD" else ())
                uses[step.argval, *(read.argval for read in reads)] = None
    return list(uses)


def may_use_argument(function: object, place: int, *, any_mention: bool = False) -> bool:
    """Return False only if `function` certainly ignores its positional argument number `place`.

    With `any_mention`, deleting the argument or a string equal to its name also counts as a use.
    """
    if not isinstance(function, FunctionType) or function.__code__.co_argcount <= place:
        return True
    code, ignored = function.__code__, () if any_mention else ("DELETE_FAST", "LOAD_CONST")
    uses = (step for step in _steps(code) if step.opname not in ignored)
    return any(code.co_varnames[place] in _operands(step) for step in uses)


def attributes_read(code: CodeType, variable: str) -> Iterator[str]:
    """Yield the names of the attributes that `code` reads from `variable`."""
    for block in codes(code):
        for load, following in pairwise(_steps(block)):
            if _reads_attribute(following) and _operands(load)[-1:] == (variable,):
                yield following.argval


def attributes_assigned(code: CodeType) -> list[str]:
    """Return the names of the attributes that `code` assigns, on any object."""
    return [step.argval for step in _steps(code) if step.opname == "STORE_ATTR"]


def passes_self_on(method: FunctionType) -> bool:
    """Return True if a method uses `self` itself, as in `f(self)`, not just its attributes."""
    name = method.__code__.co_varnames[:1]
    for code in codes(method.__code__):
        for step, following in pairwise(_steps(code)):
            if step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
                is_for_attribute = following.opname.endswith(("_ATTR", "_METHOD"))
                if not set(_operands(step)[: -1 if is_for_attribute else None]).isdisjoint(name):
                    return True
    return False


def compares_with_none(code: CodeType, variable: str) -> bool:
    """Whether some code compares a variable with None, and does not test its truth next."""
    steps = _steps(code)
    uses = [
        _use(second, third)
        for load, second, third in zip(steps, steps[1:], [*steps[2:], steps[-1]], strict=False)
        if ("LOAD_FAST" in load.opname or load.opname == "LOAD_DEREF")
        and _operands(load)[-1] == variable
    ]
    inner = (nested for nested in code.co_consts if isinstance(nested, CodeType))
    return any(
        use == "none" and following != "truth" for use, following in pairwise([*uses, "other"])
    ) or any(
        variable in nested.co_freevars and compares_with_none(nested, variable) for nested in inner
    )


def _use(step: dis.Instruction, following: dis.Instruction) -> Literal["none", "truth", "other"]:
    """Classify what the two instructions after the load of a variable test."""
    if step.opname.endswith("_NONE"):  # a jump
        return "none"
    if step.argrepr == "None" and following.opname in ("IS_OP", "COMPARE_OP"):
        return "none"
    asked = following.opname if step.opname == "COPY" else step.opname
    is_truth = asked in ("TO_BOOL", "UNARY_NOT") or "_IF_TRUE" in asked or "_IF_FALSE" in asked
    return "truth" if is_truth else "other"


def loop_variables(call: TracebackType) -> Iterator[str]:
    """Yield the variables of the `for` loops around a failed instruction, outermost first."""
    steps = _steps(call.tb_frame.f_code)
    for number, step in enumerate(steps):
        if step.opname == "FOR_ITER" and step.offset < call.tb_lasti < step.argval:
            for store in takewhile(_assigns, steps[number + 1 :]):
                if store.offset >= call.tb_lasti:  # the variable still has the last round's value
                    return
                yield from map(str, _operands(store)[: store.opname.count("STORE_")])


def _steps(code: CodeType) -> list[dis.Instruction]:
    return [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]


def _operands(step: dis.Instruction) -> tuple[object, ...]:
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


def _reads_attribute(step: dis.Instruction) -> bool:
    return step.opname in ("LOAD_ATTR", "LOAD_METHOD")


def _assigns(step: dis.Instruction) -> bool:
    return step.opname.startswith(("STORE_FAST", "STORE_DEREF", "UNPACK_"))
