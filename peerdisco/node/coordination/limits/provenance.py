"""Detection of library changes since a function's results were memoized.

The key of an argument such as an array depends on its library's internals, so after an upgrade the
same argument may look new. Tasks report their library versions, because the client's may differ.
"""

from collections.abc import Callable

from peerdisco.spec.calls.call_limits import (
    SERVER_WARNING,
    CallLimits,
    CallRequest,
)
from peerdisco.spec.calls.remembered import (
    FUNCTION_NOTE,
    VERSIONS_NOTE,
    Listing,
    decode_note,
    encode_note,
)

SEPARATOR = " or "
"""The separator between the versions of a library, if a job's nodes have different versions."""


class Provenance:
    """Detects whether libraries have changed since results were memoized.

    It compares the job's library versions with the recorded ones.

    Attributes:
        written: The stored metadata, as this job last read or wrote it.
    """

    def __init__(self, limits: CallLimits, warn: Callable[[str], None]) -> None:
        self._limits = limits
        self._warn = warn
        self._description = limits.description
        self._old_versions: dict[str, str] = {}
        self._versions: dict[str, set[str]] = {}
        self._predates_notes = False
        self.written: dict[str, str] = {}

    def load(self, listing: Listing) -> None:
        """Load the metadata that earlier jobs stored."""
        self.written = dict(listing.notes)
        if not listing.runs:
            return
        self._old_versions = decode_note(listing.notes.get(VERSIONS_NOTE))
        self._predates_notes = FUNCTION_NOTE not in listing.notes
        if not (self._predates_notes or self._limits.accepts_old):
            self._description = listing.notes[FUNCTION_NOTE]

    def check(self, request: CallRequest, *, pays: bool) -> str:
        """Warn about changed libraries, and return an error if calls must not start.

        `pays` is True if the task is about to call the function for keys without a stored result.
        The result is an empty string if the task may proceed.
        """
        name = self._limits.remember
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
            self._warn(
                f"{SERVER_WARNING}{self._limits.function}: {problem}{cause}. "
                "The function is now called for them"
            )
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
