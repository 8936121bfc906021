"""The correctness rules for a tag that a single writer repeatedly creates and deletes.

Pure: it does no I/O and reads no clock.

Its values are unique, and each of its deletes is conditional on a version. So a request with an
unknown outcome may be carried out at any later time, and the rules still hold.

T3  a deleted value never returns, none occurs twice, and no other is lost
T4  no version of a name recurs
"""

from collections.abc import Callable, Sequence


class Lifetimes:
    """Checks one tag that is deleted and recreated many times.

    For each violation, `fail` is called with the rule and the details.
    """

    def __init__(self, name: str, fail: Callable[[str, str], None]) -> None:
        self._name = name
        self._report = fail
        self._live: dict[str, int] = {}
        """The values that the tag has, each with the first version that was seen with it."""
        self._gone: dict[str, None] = {}
        self._highest = self._deletable = self._ended = 0

    def appended(self, value: str, version: int) -> None:
        """Record an acknowledged append, and check that its version number is new.

        See rule T4.
        """
        if version <= self._highest:
            self._fail("T4 version recurs", f"an append made {version} after {self._highest}")
        self._highest = self._live[value] = version

    def deleting(self, version: int) -> None:
        """Record that a request to delete this version is about to be sent."""
        self._deletable = max(self._deletable, version)

    def deleted(self) -> None:
        """Record that the last delete request was acknowledged."""
        self.read((), 0)
        self._ended = self._deletable

    def read(self, values: Sequence[str], version: int) -> None:
        """Check a read of the tag for lost values, and for deleted values that have returned.

        This also checks that no version number is reused. See rules T3 and T4.

        Version 0 means that the tag does not exist.
        """
        for value in [live for live in self._live if live not in values]:
            if (seen := self._live.pop(value)) > self._deletable:
                self._fail("T3 value lost", value)
            self._gone[value], self._ended = None, max(self._ended, seen)
        for value in values:
            if value in self._gone or values.count(value) > 1:
                self._fail("T3 value revived", value)
            self._live.setdefault(value, version)
        if version and (version < self._highest or version <= self._ended):
            self._fail("T4 version recurs", f"{version} was read after {self._highest}")
        self._highest = max(self._highest, version)

    def _fail(self, rule: str, detail: str) -> None:
        self._report(rule, f"{self._name}: {detail}")
