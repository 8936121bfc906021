"""Detection of library and file changes since a function's results were memoized.

The key of an argument such as an array depends on its library's internals, so after an upgrade the
same argument may look new. Tasks report their library versions, because the client's may differ.
"""

from __future__ import annotations

from collections.abc import Callable

from peerdisco.spec.calls.call_limits import (
    CHANGED_FILES_MAX,
    SERVER_WARNING,
    CallLimits,
    CallRequest,
)
from peerdisco.spec.calls.remembered import (
    FILE,
    FUNCTION_NOTE,
    VERSIONS_NOTE,
    Listing,
    decode_note,
    encode_note,
)

SEPARATOR = " or "
"""The separator between the versions of a library, if a job's nodes have different versions."""


class Provenance:
    """Detects whether libraries or files have changed since results were memoized.

    It compares the job's library versions and files with the recorded ones.

    Attributes:
        written: The stored metadata, as this job last read or wrote it.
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

    def load(self, listing: Listing) -> None:
        """Load the metadata that earlier jobs stored, and warn about files that have changed."""
        self.written = dict(listing.notes)
        if not listing.runs:
            return
        self._old_versions = decode_note(listing.notes.get(VERSIONS_NOTE))
        self._predates_notes = FUNCTION_NOTE not in listing.notes
        if self._predates_notes or self._limits.accepts_old:
            return
        self._description = listing.notes[FUNCTION_NOTE]
        old = decode_note(self._description)
        for key, digest in decode_note(self._limits.description).items():
            if key.startswith(FILE) and old.get(key, digest) != digest:
                self._warn_of_file(
                    key.removeprefix(FILE),
                    "give remember= a new name; to keep them, pass accept_remembered=True once",
                )

    def check(self, request: CallRequest, *, pays: bool) -> str:
        """Warn about changed files and libraries, and return an error if calls must not start.

        `pays` is True if the task is about to call the function for keys without a stored result.
        The result is an empty string if the task may proceed.
        """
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
                f"{problem}{changes}. No calls were made for them. Go back to the earlier "
                "version, or pass accept_remembered=True once to pay for the arguments that are "
                "not found"
            )
        if changes or self._predates_notes:
            cause = changes or "Python or a library, whose earlier versions were not recorded"
            self._show(f"{problem}{cause}. The function is now called for them")
        for library, version in request.versions:
            self._versions.setdefault(library, set())
            self._versions[library].add(version)
            if not changes and library in self._old_versions:
                self._versions[library].update(self._old_versions[library].split(SEPARATOR))
        return ""

    def unwritten(self) -> dict[str, str]:
        """Return the metadata about memoized results that has not been saved yet.

        The metadata consists of the function's description and the library versions.

        This metadata must be stored before any further results.
        """
        versions = {
            library: SEPARATOR.join(sorted(seen)) for library, seen in self._versions.items()
        }
        notes = {
            FUNCTION_NOTE: self._description or "{}",
            VERSIONS_NOTE: encode_note(self._old_versions | versions),
        }
        return {key: text for key, text in notes.items() if text != self.written.get(key, "{}")}

    def _warn_of_file(self, file: str, remedy: str) -> None:
        if len(self._changed_files) < CHANGED_FILES_MAX:
            self._changed_files.add(file)
            is_last = len(self._changed_files) == CHANGED_FILES_MAX
            self._show(
                f"the file {file} has changed, but the old results in {self._limits.remember!r} "
                f"are used. To repeat the calls, {remedy}"
                + (". Further changed files are not named" if is_last else "")
            )

    def _show(self, text: str) -> None:
        self._warn(f"{SERVER_WARNING}{self._limits.function}: {text}")
