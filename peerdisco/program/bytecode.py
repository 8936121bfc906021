"""Inspects the bytecode of users' functions, to find which names they use and how.

This is the only module that depends on bytecode instructions, so check it when a new Python version
is released. For example, one instruction may load or store two variables.
"""

import dis
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise, takewhile
from types import CodeType, FunctionType, TracebackType

INCIDENTAL = frozenset({"__firstlineno__", "__static_attributes__"})
"""Class attributes that can differ between equal classes.

One holds the class's line number, and the other lists attribute names in an unpredictable order.
"""

_GLOBAL_OPCODES = frozenset(
    {"LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"}
)
_IMPORT = dis.opmap["IMPORT_NAME"]
_PROLOGUE = ("MAKE_CELL", "COPY_FREE_VARS", "RETURN_GENERATOR", "POP_TOP", "EXTENDED_ARG")
_RESUME_CACHE = re.findall(rb"(?s)..((?:\0\0)*)", (lambda: None).__code__.co_code)[0]
_OWN_START = re.compile(
    rb"(?s)(?:[%b].)*%b.%b[^\0]"
    % (
        re.escape(bytes(dis.opmap[name] for name in _PROLOGUE)),
        re.escape(bytes([dis.opmap["RESUME"]])),
        _RESUME_CACHE,
    )
)


def is_own_bytecode(instructions: bytes) -> bool:
    """Return True if this minor version of Python has compiled a code object's instructions.

    Pickles do not say which Python wrote them. However, all code starts with `RESUME` after a short
    prologue, and that instruction's number or length differs between 3.14, 3.15 and all earlier
    versions. The tests of Python upgrades check this for each supported version.
    """
    return _OWN_START.match(instructions) is not None


def walk_code(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and, recursively, the code of the functions and classes inside it."""
    yield code
    for part in code.co_consts:
        if isinstance(part, CodeType):
            yield from walk_code(part)


def code_names(function: FunctionType) -> list[str]:
    """Return the distinct global, attribute and imported names in a function's code."""
    return list({name: None for code in walk_code(function.__code__) for name in code.co_names})


def code_texts(function: FunctionType) -> list[str]:
    """Return the string constants in a function's code, including its nested functions."""
    return [
        constant
        for code in walk_code(function.__code__)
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
        *(_class_instructions(code) if is_class else (code.co_code, code.co_consts)),
    )


def _class_instructions(code: CodeType) -> Iterator[object]:
    """Yield (operation, argument) for each instruction of a class body.

    An instruction that loads the value of an `INCIDENTAL` attribute is replaced by None.
    """
    for step, following in pairwise([*_instructions(code), None]):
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
    for code in walk_code(function.__code__):
        if _IMPORT not in code.co_code[::2]:  # Skip the slow disassembly if possible.
            continue
        # An import is preceded by two constants: its relative level and the imported names.
        constants: list[object] = []
        for step in _instructions(code):
            if step.opname in ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT"):
                constants = [*constants[-1:], step.argval]
            elif step.opname == "IMPORT_NAME" and len(constants) == 2:
                level, names = constants
                if isinstance(level, int):  # Otherwise an unknown opcode loaded the level.
                    yield "." * level + step.argval, names if isinstance(names, tuple) else ()


def global_uses(code: CodeType, *, only_reads: bool = False) -> list[tuple[str, ...]]:
    """Return each use of a global in `code`, with the attributes that are read from it.

    For example, `a.b.c()` results in `('a', 'b', 'c')`. `only_reads` excludes assignments, and
    names in class bodies, which may be local.
    """
    opcodes = {"LOAD_GLOBAL"} if only_reads else _GLOBAL_OPCODES
    uses: dict[tuple[str, ...], None] = {}
    for block in walk_code(code):
        steps = _instructions(block)
        for index, step in enumerate(steps):
            if step.opname not in opcodes:
                continue
            attributes: list[str] = []
            if step.opname.startswith("LOAD"):
                later = map(steps.__getitem__, range(index + 1, len(steps)))
                attributes = [read.argval for read in takewhile(_reads_attribute, later)]
            uses[step.argval, *attributes] = None
    return list(uses)


def may_use_argument(function: object, position: int, *, any_mention: bool = False) -> bool:
    """Return False only if `function` certainly ignores the argument at index `position`.

    With `any_mention`, deleting the argument, or a string equal to its name, also counts as a use.
    """
    if not isinstance(function, FunctionType) or function.__code__.co_argcount <= position:
        return True
    code = function.__code__
    ignored = () if any_mention else ("DELETE_FAST", "LOAD_CONST")
    uses = (step for step in _instructions(code) if step.opname not in ignored)
    return any(code.co_varnames[position] in _operands(step) for step in uses)


def attributes_read(code: CodeType, variable: str) -> Iterator[str]:
    """Yield the names of the attributes that `code` reads from `variable`."""
    for block in walk_code(code):
        for load, following in pairwise(_instructions(block)):
            if _reads_attribute(following) and _operands(load)[-1:] == (variable,):
                yield following.argval


def members_read(function: FunctionType, position: int) -> set[str] | None:
    """Return the attributes and constant keys that a function reads from an argument.

    Returns None if the function may use the argument in any other way.
    """
    code = function.__code__
    if code.co_argcount <= position:
        return None
    variable = code.co_varnames[position]
    names: set[str] = set()
    for block in walk_code(code):
        steps = _instructions(block)
        for step, following, third in zip(steps, steps[1:], [*steps[2:], steps[-1]], strict=False):
            is_load = step.opname.startswith(("LOAD_FAST", "LOAD_DEREF", "STORE_FAST_LOAD"))
            if not is_load or variable not in _operands(step):
                continue
            is_key = following.opname == "LOAD_CONST" and third.argrepr == "[]"
            if _operands(step)[-1] != variable or not (is_key or _reads_attribute(following)):
                return None
            names.add(str(following.argval))
    return names


def assigns_outer_state(code: CodeType) -> bool:
    """Return True if `code` assigns a global, a closure variable or an attribute."""
    steps = (step for block in walk_code(code) for step in _instructions(block))
    return any(
        step.opname in ("STORE_GLOBAL", "STORE_ATTR")
        or (step.opname == "STORE_DEREF" and step.argval in code.co_freevars)
        for step in steps
    )


def attributes_assigned(code: CodeType) -> list[str]:
    """Return the names of the attributes that `code` assigns, on any object."""
    return [step.argval for step in _instructions(code) if step.opname == "STORE_ATTR"]


def passes_self_on(method: FunctionType) -> bool:
    """Return True if a method uses `self` as a value, for example in `f(self)`.

    Accessing an attribute of `self` does not count.
    """
    self_name = method.__code__.co_varnames[:1]
    for code in walk_code(method.__code__):
        for step, following in pairwise(_instructions(code)):
            if not step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
                continue
            loaded = _operands(step)
            if following.opname.endswith("_ATTR"):
                loaded = loaded[:-1]  # The last variable is loaded only to access an attribute.
            if not set(loaded).isdisjoint(self_name):
                return True
    return False


def loop_variables(call: TracebackType) -> Iterator[str]:
    """Yield the variables of the `for` loops around a failed instruction, outermost first."""
    steps = _instructions(call.tb_frame.f_code)
    for index, step in enumerate(steps):
        if step.opname == "FOR_ITER" and step.offset < call.tb_lasti < step.argval:
            for store in takewhile(_assigns, steps[index + 1 :]):
                if store.offset >= call.tb_lasti:  # The variable is from the previous iteration.
                    return
                yield from map(str, _operands(store)[: store.opname.count("STORE_")])


def _instructions(code: CodeType) -> list[dis.Instruction]:
    """Disassemble a code object, without the `EXTENDED_ARG` prefix instructions."""
    return [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]


def _operands(step: dis.Instruction) -> tuple[object, ...]:
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


def _reads_attribute(step: dis.Instruction) -> bool:
    return step.opname == "LOAD_ATTR"


def _assigns(step: dis.Instruction) -> bool:
    return step.opname.startswith(("STORE_FAST", "STORE_DEREF", "UNPACK_"))
