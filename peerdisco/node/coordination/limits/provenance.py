"""Refuses calls whose results may be memoized under other keys, and results of changed classes.

The key of an argument such as an array depends on its library's internals, so after an upgrade the
same argument may look new. Tasks report their library versions, because the client's may differ.
The daemon cannot check or convert a key. The client does that (`client/remembered_keys.py`), and
records the new versions only if it has succeeded for every result.
"""

from collections.abc import Callable

from peerdisco.spec.calls.call_limits import SERVER_WARNING, CallLimits, CallRequest
from peerdisco.spec.calls.call_options import PAY_AGAIN
from peerdisco.spec.calls.remembered import (
    CLASS,
    FUNCTION_NOTE,
    KEY_FORMAT,
    KEYS,
    OLD_KEY_FORMAT,
    SEPARATOR,
    VERSIONS_NOTE,
    Listing,
    decode_note,
    describe_entry,
    encode_note,
    read_versions,
)

FORGOTTEN = f"{CLASS}*"
"""The entry that makes every unlisted class count as changed, once the note has dropped some."""


class Provenance:
    """Compares the versions and classes of a job's arguments with the recorded ones.

    Attributes:
        written: The stored metadata, as this job last read or wrote it.
    """

    def __init__(self, limits: CallLimits, warn: Callable[[str], None]) -> None:
        self._limits = limits
        self._warn = warn
        self._description = limits.description
        self._old_versions: dict[str, str] = {}
        self._versions: dict[str, set[str]] = {}
        self._classes: dict[str, str] = {}
        self.written: dict[str, str] = {}

    def load(self, listing: Listing) -> None:
        """Load the metadata that earlier jobs stored."""
        self.written = dict(listing.notes)
        if not listing.runs:
            return
        self._old_versions = read_versions(listing)
        if not self._limits.accepts_old:
            self._description = listing.notes.get(FUNCTION_NOTE, self._description)

    def check(self, request: CallRequest, *, pays: bool, has_new_keys: bool) -> str:
        """Return an error if the task must not proceed, or else an empty string.

        `pays` is True if the task is about to call the function for keys without a stored result.
        `has_new_keys` is False while the job runs on nodes of 0.11.0.
        """
        versions = {name: value for name, value in request.versions if not name.startswith(CLASS)}
        classes = {name: value for name, value in request.versions if name not in versions}
        if pays and has_new_keys:
            self._old_versions.setdefault(KEYS, KEY_FORMAT)
        elif pays:
            self._old_versions[KEYS] = OLD_KEY_FORMAT
        return self._check_classes(classes) or (self._check_versions(versions) if pays else "")

    def _check_classes(self, classes: dict[str, str]) -> str:
        for name, code in classes.items():
            if self._classes.get(name, code) != code:
                return (
                    f"the arguments use several versions of the {describe_entry(name)}, whose "
                    "results could be confused. Give each version its own name"
                )
            recorded = self._old_versions.get(name, self._old_versions.get(FORGOTTEN, code))
            if recorded != code and not self._limits.accepts_old:
                return (
                    f"the results in {self._limits.remember!r} were not made with the current "
                    f"version of the {describe_entry(name)}, which the arguments use. To ask again "
                    "for everything, give remember= a new name. To keep the old results, pass "
                    "accept_remembered=True once"
                )
            self._classes[name] = code
        return ""

    def _check_versions(self, versions: dict[str, str]) -> str:
        changes = ", ".join(
            f"{library} from {old} to {version}"
            for library, version in versions.items()
            if version not in (old := self._old_versions.get(library, version)).split(SEPARATOR)
        )
        problem = (
            f"some arguments are not in {self._limits.remember!r}, perhaps only because their "
            f"objects look different after a change of {changes}"
        )
        if changes and not self._limits.accepts_old:
            return (
                f"{problem}. No calls were made for them. To convert the stored keys, pass "
                "accept_remembered=True once, with this release of peerdisco on every node and in "
                "your program"
            )
        if changes and not self._limits.pays_again:
            return (
                f"{problem}, and the keys of some stored results could not be converted. No calls "
                f"were made for them. Pass accept_remembered={PAY_AGAIN!r} once to pay for the "
                "arguments that are not found, even if they have been paid for before"
            )
        if changes:
            self._warn(
                f"{SERVER_WARNING}{self._limits.function}: {problem}. "
                "The function is now called for them"
            )
        for library, version in versions.items():
            self._versions.setdefault(library, set()).add(version)
            if not changes and library in self._old_versions:
                self._versions[library].update(self._old_versions[library].split(SEPARATOR))
        return ""

    def unwritten(self) -> dict[str, str]:
        """Return the metadata about memoized results that has not been saved yet.

        The metadata consists of the function's description, the library versions and the hashes of
        classes. It must be stored before any further results.
        """
        entries = self._classes | self._old_versions | self._classes
        entries |= {name: SEPARATOR.join(sorted(seen)) for name, seen in self._versions.items()}
        # If the note is too long, its last entries are dropped: the classes of earlier jobs.
        ordered = dict(sorted(entries.items(), key=lambda entry: entry[0].startswith(CLASS)))
        if FORGOTTEN in ordered or decode_note(encode_note(ordered)) != ordered:
            ordered = {FORGOTTEN: "unknown"} | ordered
        notes = {FUNCTION_NOTE: self._description or "{}", VERSIONS_NOTE: encode_note(ordered)}
        return {key: text for key, text in notes.items() if text != self.written.get(key, "{}")}
