"""Change detection for the functions, classes and modules that have already been sent.

A dependency scan (`peerdisco/program/survey.py`) detects changes much faster than pickling again.
It also computes the versions of global variables, which `peerdisco/worker/items/variables.py` uses.
"""

import time
import weakref
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, NamedTuple

from peerdisco.items.drafts import Draft, Packed
from peerdisco.items.parcels import Parcel, Trailer
from peerdisco.items.shared import Snapshot
from peerdisco.items.values import ComparisonTimer
from peerdisco.jobpack import is_named
from peerdisco.program.files import Package, source_lines
from peerdisco.program.modules import imported_modules, own_names
from peerdisco.program.pickling import Contents, Namespaces
from peerdisco.program.survey import DependencyScanner, VariableVersions, code_digest

FRAME_BYTES_MAX = 1 << 20
"""Pickle fragments of this size hold one large string, and are not searched for module names."""


class ScanResult(NamedTuple):
    """The user's code and variables that a dependency scan has found in a pickle.

    Attributes:
        companions: Other functions, classes and modules that are sent with the value, even if the
            value does not refer to them.
        codes: The hashes of the code of the pickled functions.
    """

    trailer: Trailer
    variables: VariableVersions
    companions: list[object]
    codes: frozenset[bytes]


@dataclass(slots=True, eq=False)
class SentDefinition:
    """A record of how a function, class or module was last sent.

    It holds only weak references to the user's objects.

    Attributes:
        serial: Distinguishes this definition from other definitions with the same pickle.
        instant: The value of `DefinitionCache.instant` when the definition was last checked.
    """

    parcel: Parcel
    variables: VariableVersions
    companions: list[weakref.ref[Any]]
    serial: int
    instant: int
    is_library: bool
    alive: weakref.ref[Any]


class DefinitionCache:
    """Caches the pickles of functions, classes and modules, and detects when they are outdated.

    Attributes:
        instant: A counter that increases whenever the user's code may have run.
    """

    def __init__(self, namespaces: Namespaces, comparing: ComparisonTimer) -> None:
        self._scanner = DependencyScanner(namespaces, _parcel_key)
        self._comparing = comparing
        self._sent: dict[int, SentDefinition] = {}
        self._serials = count(1)
        self.instant = 0

    def next_instant(self) -> None:
        self.instant += 1
        self._scanner.forget()

    def find(self, value: Any, since: int, *, with_state: bool) -> SentDefinition | None:
        """Return the cached pickle of a function, class or module, or None if it is outdated.

        An entry is not checked again if its `instant` is at least `since`. `with_state`
        also refreshes the entry's set of mutable objects.
        """
        sent = self._sent.get(id(value))
        if sent is None or sent.is_library or sent.instant >= since:
            return sent
        began = time.thread_time()
        referents = (reference() for reference in sent.companions)
        companions = [companion for companion in referents if companion is not None]
        scan = self._scanner.scan(value, companions, ties=with_state)
        if (scan.root, scan.versions) != (sent.variables.root, sent.variables.versions):
            return None
        self._comparing.add(began, f"the variables of {getattr(value, '__name__', '')}")
        sent.instant = self.instant
        if with_state:
            sent.variables = scan
        return sent

    def add(self, value: Any, parcel: Parcel, result: ScanResult) -> SentDefinition:
        key = id(value)
        entries = self._sent
        sent = entries[key] = SentDefinition(
            parcel=parcel,
            variables=result.variables,
            companions=list(map(weakref.ref, result.companions)),
            serial=entries[key].serial if key in entries else next(self._serials),
            instant=self.instant,
            is_library=self._scanner.is_fixed(value),
            alive=weakref.ref(value, lambda _: entries.pop(key, None)),
        )
        return sent

    def refresh_modules(self) -> None:
        """Update the set of the user's own modules. Call this inside `ByValue.active`."""
        self._scanner.own = own_names()

    def alias_of(self, function: object) -> list[object]:
        """Return a list containing the ID by which workers recognize a user's function.

        The list becomes the tail of an `Alias`. It is empty for a library function.
        """
        identity = self._scanner.identity(function)
        return [identity] if identity else []

    def scan(
        self,
        value: object,
        draft: Draft,
        contents: Contents,
        packages: tuple[Package, ...],
        required_modules: Sequence[str],
        *,
        is_definition: bool,
    ) -> ScanResult:
        """Scan a value that was just pickled for the modules and variables that it depends on.

        Call this inside `ByValue.active`.
        """
        definitions = list(contents.definitions.values())
        pickled = [*imported_modules(definitions, required_modules), *definitions]
        functions = contents.own_functions()
        sources = source_lines(functions)
        self.refresh_modules()  # pickling may have imported some
        companions = [
            definition
            for definition in pickled
            if definition is not value and not self._scanner.is_fixed(definition)
        ]
        frames = tuple(
            part for part in draft.parts if type(part) is bytes and len(part) < FRAME_BYTES_MAX
        )
        modules = tuple(name for name in sorted(self._scanner.own) if is_named(name, frames))
        scan = VariableVersions()
        if modules or is_definition:
            scan = self._scanner.scan(value, companions, ties=True)
        trailer = Trailer(modules, sources, packages, versions=scan.versions, tied=scan.tied)
        codes = frozenset(code_digest(function.__code__) for function in functions)
        return ScanResult(trailer, scan, companions, codes)


def _parcel_key(value: Any) -> bytes | None:
    """Return the content hash of an already pickled object, or None for any other value."""
    return value.parcel.key if type(value) in (Snapshot, Packed) else None
