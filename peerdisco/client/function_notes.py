"""Hashes the parts of a memoized function separately, so that a later run can say what changed.

Only the hash of the whole function decides whether memoized results may be used. These notes just
explain that decision to the user.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from types import FunctionType, ModuleType

from peerdisco.program.bytecode import variables
from peerdisco.program.fingerprint import LastingFingerprint, Unkeyable
from peerdisco.program.modules import own_names
from peerdisco.program.named_files import file_hashes
from peerdisco.program.per_process import PerProcess
from peerdisco.spec.calls.remembered import FILE, VERSION

PARTS_MAX = 100


def describe(function: object, sent: object, whole: LastingFingerprint) -> dict[str, str]:
    """Fingerprint each part of a memoized function, such as its files and libraries.

    The result maps each part to a version or a short hash. `sent` is the result of `with_env`.
    """
    notes = {FILE + name: digest for name, digest in file_hashes(whole.paths).items()}
    notes |= {VERSION + name: version for name, version in whole.versions().items()}
    for label, value in islice(_parts(function, sent, whole), PARTS_MAX):
        with suppress(Unkeyable):
            # Two parts may have one label, as lambdas do.
            notes[label] = LastingFingerprint((notes.get(label), value)).digest[:4].hex()
    return notes


def _parts(
    function: object, sent: object, whole: LastingFingerprint
) -> Iterator[tuple[str, object]]:
    files, env = sent if isinstance(sent, tuple) and len(sent) == 2 else (sent, None)
    yield "required_files", files or None
    yield "env", env
    if isinstance(function, partial):
        yield "the arguments of partial", (function.args, function.keywords)
    elif isinstance(function, PerProcess):
        yield "the arguments of per_process", function.__getstate__()[1:3]
    for name, value in whole.globals.items():
        if not isinstance(value, FunctionType | ModuleType | type):
            yield f"the global {name!r}", value
    own = {"__main__", getattr(function, "__module__", ""), *own_names()}
    for definition in whole.contents.definitions.values():
        if definition.__module__ not in own:
            continue
        name = definition.__name__
        if not isinstance(definition, FunctionType):
            yield f"the class {name}", definition
            continue
        yield f"the code of {name}", (definition.__code__, definition.__doc__)
        if definition.__defaults__ or definition.__kwdefaults__:
            yield f"the defaults of {name}", (definition.__defaults__, definition.__kwdefaults__)
        for label, value in variables(definition):
            if label.startswith("closure") and not isinstance(value, FunctionType | type):
                yield f"the {label}", value
