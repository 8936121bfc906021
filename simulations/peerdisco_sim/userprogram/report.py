"""`Report`: the result of testing a program, as text and as JSON.

Pure: it does no I/O and reads no clock.
"""

import enum
from collections.abc import Iterator
from textwrap import indent

import msgspec

from peerdisco_common.plural import plural
from peerdisco_sim.userprogram.rows import FILE_HASH, Difference


class Verdict(enum.StrEnum):
    """How a trial, or a whole test, compares with the first trial."""

    SAME = "same"
    DIFFERENT = "different"
    NEEDS_A_PERSON = "needs a person"
    INCONCLUSIVE = "inconclusive"


class TrialReport(msgspec.Struct, kw_only=True):
    """The result of one trial.

    Attributes:
        fault: The value of `--fault` that repeats the trial, or "" if it had no fault.
        lines: The program's call stack at the fault, outermost first.
        strikes: What was really killed or failed.
        message: The failure of the program or the check, or the reason for the verdict.
    """

    description: str
    verdict: Verdict = Verdict.SAME
    fault: str = ""
    lines: tuple[str, ...] = ()
    strikes: list[str] = []
    message: str = ""
    differences: list[Difference] = []
    replay: str = ""
    seconds: float = 0.0

    def text(self) -> str:
        """Describe the trial in several lines."""
        lines = [f"The simulation {', '.join(self.strikes)}." if self.strikes else "", self.message]
        for difference in self.differences:
            lines += _describe_difference(difference)
        lines.append(self.replay and f"Repeat it: {self.replay}")
        details = indent("\n".join(filter(None, lines)), "  ")
        return f"{self.verdict.upper()}: {self.description}\n{details}"


class Report(msgspec.Struct, kw_only=True):
    """The result of all trials of a program.

    Attributes:
        tables: The number of rows in each table that the first trial has changed.
        gaps: The reasons why the test cannot pass, even if no trial differs.
        notes: What the test has not covered.
    """

    trials: list[TrialReport] = []
    tables: dict[str, int] = {}
    gaps: list[str] = []
    notes: list[str] = []

    @property
    def verdict(self) -> Verdict:
        """`same` only if a fault has struck, and no trial differs or is inconclusive."""
        verdicts = {trial.verdict for trial in self.trials}
        if Verdict.DIFFERENT in verdicts:
            return Verdict.DIFFERENT
        if self.gaps or Verdict.INCONCLUSIVE in verdicts or not self._count(Verdict.SAME):
            return Verdict.INCONCLUSIVE
        return Verdict.NEEDS_A_PERSON if Verdict.NEEDS_A_PERSON in verdicts else Verdict.SAME

    @property
    def passed(self) -> bool:
        """Whether faults have struck, and none has caused a wrong result."""
        return self.verdict in (Verdict.SAME, Verdict.NEEDS_A_PERSON)

    def text(self) -> str:
        """Describe every trial that needs attention, and end with the conclusion."""
        trials = [trial.text() for trial in self.trials if trial.verdict is not Verdict.SAME]
        tables = ", ".join(f"{name} ({plural(n, 'row')})" for name, n in self.tables.items())
        lines = [tables and f"Without faults, the program changes {tables}."]
        lines += [*self.notes, *self.gaps, self._conclude()]
        return "\n\n".join([*trials, "\n".join(filter(None, lines))])

    def json(self) -> str:
        """Return the report as one line of JSON."""
        fields = {"passed": self.passed, "verdict": self.verdict, **msgspec.structs.asdict(self)}
        return msgspec.json.encode(fields).decode()

    def _count(self, *verdicts: Verdict) -> int:
        return sum(bool(trial.fault) and trial.verdict in verdicts for trial in self.trials)

    def _conclude(self) -> str:
        faults = plural(self._count(*Verdict), "fault")
        if wrong := self._count(Verdict.DIFFERENT):
            return f"Failed: {wrong} of {faults} changed the result."
        if self.verdict is Verdict.DIFFERENT:
            return (
                "Failed: two runs without faults already differ, so no fault was tried. Use "
                "peerdisco.run_time() and fixed seeds, reset outside data in --setup, or pass "
                "--ignore-column for values that may differ."
            )
        if not self.passed:
            return "Not passed: the test could not show that the program is safe."
        if held := self._count(Verdict.NEEDS_A_PERSON):
            return f"Passed: no wrong result after {faults}, but {held} would need a person."
        return f"Passed: the result was the same after {faults}."


def _describe_difference(difference: Difference) -> Iterator[str]:
    if difference.note:
        yield f"{difference.table} {difference.note}."
    for kind in ("lost", "doubled", "unexpected"):
        rows = getattr(difference, kind)
        if rows.count:
            yield f"{difference.table} has {plural(rows.count, f'{kind} row')}:"
            yield from (f"  {example}" for example in rows.examples)
            yield "  ..." if rows.count > len(rows.examples) else ""
    if FILE_HASH in difference.columns:
        yield (
            "The rows of this file cannot be read, so its bytes were compared. If only their order "
            "or a timestamp may differ, pass --ignore-table, and inspect the file in --check."
        )
    elif difference.columns:
        yield f"The columns that differ: {', '.join(difference.columns)}"
