"""The functions, classes and modules that were sent, and whether they have changed since.

A survey (`peerdisco/program/survey.py`) tells that much sooner than pickling them again. It also
gives a parcel the versions of its variables, for `peerdisco/worker/items/variables.py`.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, NamedTuple

from peerdisco.items.drafts import Draft, Packed
from peerdisco.items.parcels import Parcel, Trailer
from peerdisco.items.shared import Snapshot
from peerdisco.items.values import ComparingTime
from peerdisco.jobpack import is_named
from peerdisco.program.files import Package, source_lines
from peerdisco.program.modules import imported_modules, own_names
from peerdisco.program.pickling import Contents, Namespaces
from peerdisco.program.survey import Findings, Survey, code_digest

FRAME_BYTES_MAX = 1 << 20
"""A longer piece of a pickle is one large text, which names no module."""


class Surveyed(NamedTuple):
    """What a self-contained pickle has of the program.

    Attributes:
        companions: The definitions that are sent with its value, which may not refer to them.
        codes: The digests of its functions' code.
    """

    trailer: Trailer
    findings: Findings
    companions: list[object]
    codes: frozenset[bytes]


@dataclass(slots=True, eq=False)
class Sent:
    """A definition as it was last sent. It keeps none of the program alive.

    Attributes:
        serial: Tells it from equal definitions.
        instant: The instant in which it was last known to match its parcel.
    """

    parcel: Parcel
    findings: Findings
    companions: list[weakref.ref[Any]]
    serial: int
    instant: int
    is_library: bool
    alive: weakref.ref[Any]


class DefinitionCache:
    """The parcels of definitions.

    Attributes:
        instant: The number of the current instant.
    """

    def __init__(self, namespaces: Namespaces, comparing: ComparingTime) -> None:
        self._survey = Survey(namespaces, _parcel_key)
        self._comparing = comparing
        self._sent: dict[int, Sent] = {}
        self._serials = count(1)
        self.instant = 0

    def next_instant(self) -> None:
        self.instant += 1
        self._survey.forget()

    def find(self, value: Any, since: int, *, with_state: bool) -> Sent | None:
        """A definition as it was in some instant from `since` on; None if it must be pickled.

        `with_state` asks for up-to-date `Findings.objects`.
        """
        sent = self._sent.get(id(value))
        if sent is None or sent.is_library or sent.instant >= since:
            return sent
        began = time.thread_time()
        companions = [one for reference in sent.companions if (one := reference()) is not None]
        found = self._survey.of(value, companions, ties=with_state)
        if (found.root, found.versions) != (sent.findings.root, sent.findings.versions):
            return None
        self._comparing.add(began, f"the variables of {getattr(value, '__name__', '')}")
        sent.instant = self.instant
        if with_state:
            sent.findings = found
        return sent

    def add(self, value: Any, parcel: Parcel, surveyed: Surveyed) -> Sent:
        key, every = id(value), self._sent
        sent = every[key] = Sent(
            parcel,
            surveyed.findings,
            list(map(weakref.ref, surveyed.companions)),
            every[key].serial if key in every else next(self._serials),
            self.instant,
            self._survey.is_fixed(value),
            weakref.ref(value, lambda _: every.pop(key, None)),
        )
        return sent

    def refresh_modules(self) -> None:
        """Learn which modules are the program's own. Call it within `ByValue.active`."""
        self._survey.own = own_names()

    def alias_of(self, function: object) -> list[object]:
        """What follows a function in its `Alias`; empty unless it is one of an own module."""
        identity = self._survey.identity(function)
        return [identity] if identity else []

    def survey(
        self,
        value: object,
        draft: Draft,
        contents: Contents,
        packages: tuple[Package, ...],
        required_modules: Sequence[str],
        *,
        is_definition: bool,
    ) -> Surveyed:
        """Survey a value that was just pickled with these contents, within `ByValue.active`."""
        definitions = list(contents.definitions.values())
        pickled = [*imported_modules(definitions, required_modules), *definitions]
        functions = contents.own_functions()
        sources = source_lines(functions)
        self.refresh_modules()  # pickling may have imported some
        companions = [one for one in pickled if one is not value and not self._survey.is_fixed(one)]
        frames = tuple(
            one for one in draft.parts if type(one) is bytes and len(one) < FRAME_BYTES_MAX
        )
        modules = tuple(name for name in sorted(self._survey.own) if is_named(name, frames))
        found = Findings()
        if modules or is_definition:
            found = self._survey.of(value, companions, ties=True)
        trailer = Trailer(modules, sources, packages, versions=found.versions, tied=found.tied)
        codes = frozenset(code_digest(one.__code__) for one in functions)
        return Surveyed(trailer, found, companions, codes)


def _parcel_key(value: Any) -> bytes | None:
    """What a survey hashes in place of an object that stands for a parcel."""
    return value.parcel.key if type(value) in (Snapshot, Packed) else None
