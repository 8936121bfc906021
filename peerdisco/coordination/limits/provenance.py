"""`Provenance`: compares a job's libraries and files with those of the stored results. Pure.

The key of an argument such as an array depends on its library's internals, so after an upgrade the
same argument may look new. Tasks report their versions, since the client's may be different.
"""

from __future__ import annotations

from collections.abc import Callable

from peerdisco.spec.call_limits import CHANGED_FILES_MAX, SERVER_WARNING, CallLimits, CallRequest
from peerdisco.spec.remembered import (
    FILE,
    FUNCTION_NOTE,
    VERSIONS_NOTE,
    Listing,
    decode_note,
    encode_note,
)

SEPARATOR = " or "
"""Joins the versions of one library, if the nodes of a job have several."""


class Provenance:
    """The notes of one name, for one job.

    Attributes:
        written: The notes as this job has found or written them.
    """

    def __init__(self, limits: CallLimits, warn: Callable[[str], None]) -> None:
        self._limits = limits
        self._warn = warn
        self._description = limits.description
        self._old_versions: dict[str, str] = {}
        self._versions: dict[str, set[str]] = {}
        self._changed_files: set[str] = set()
        self._predates_notes = False
        self.written: dict[str, str] = {}

    def load(self, found: Listing) -> None:
        """Take what was stored before the job."""
        self.written = dict(found.notes)
        if not found.runs:
            return
        self._old_versions = decode_note(found.notes.get(VERSIONS_NOTE))
        self._predates_notes = FUNCTION_NOTE not in found.notes
        if self._predates_notes or self._limits.accepts_old:
            return
        self._description = found.notes[FUNCTION_NOTE]
        old = decode_note(self._description)
        for key, digest in decode_note(self._limits.description).items():
            if key.startswith(FILE) and old.get(key, digest) != digest:
                self._warn_of_file(
                    key.removeprefix(FILE),
                    "give remember= a new name; to keep them, pass accept_remembered=True once",
                )

    def check(self, request: CallRequest, *, pays: bool) -> str:
        """Warn of changes, and say why the task must not call for unknown keys; empty if it may."""
        name = self._limits.remember
        for file in request.changed_files:
            self._warn_of_file(file, f"use peerdisco.Remembered({name!r}).forget(...)")
        if not (pays and request.versions):
            return ""
        changes = ", ".join(
            f"{library} from {old} to {version}"
            for library, version in request.versions
            if version not in (old := self._old_versions.get(library, version)).split(SEPARATOR)
        )
        problem = (
            f"some arguments are not in {name!r}, perhaps only because their objects look "
            "different after a change of "
        )
        if changes and not self._limits.accepts_old:
            return (
                f"{problem}{changes}. Nothing was paid for them. Go back to the earlier version, "
                "or pass accept_remembered=True once to pay for the arguments that are not found"
            )
        if changes or self._predates_notes:
            cause = changes or "Python or a library, whose earlier versions were not recorded"
            self._show(f"{problem}{cause}. They are asked now")
        for library, version in request.versions:
            self._versions.setdefault(library, set())
            self._versions[library].add(version)
            if not changes and library in self._old_versions:
                self._versions[library].update(self._old_versions[library].split(SEPARATOR))
        return ""

    def unwritten(self) -> dict[str, str]:
        """The notes that must be stored before further results."""
        own = {library: SEPARATOR.join(sorted(seen)) for library, seen in self._versions.items()}
        notes = {
            FUNCTION_NOTE: self._description or "{}",
            VERSIONS_NOTE: encode_note(self._old_versions | own),
        }
        return {key: text for key, text in notes.items() if text != self.written.get(key, "{}")}

    def _warn_of_file(self, file: str, remedy: str) -> None:
        if len(self._changed_files) < CHANGED_FILES_MAX:
            self._changed_files.add(file)
            is_last = len(self._changed_files) == CHANGED_FILES_MAX
            self._show(
                f"the file {file} has changed, but the old results in {self._limits.remember!r} "
                f"are used. To ask again, {remedy}"
                + (". Further changed files are not named" if is_last else "")
            )

    def _show(self, text: str) -> None:
        self._warn(f"{SERVER_WARNING}{self._limits.function}: {text}")
