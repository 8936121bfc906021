"""Tests a program: two trials without faults, and then one trial for each planned fault."""

import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from peerdisco.errors import PeerdiscoError
from peerdisco_common.plural import plural
from peerdisco_sim.userprogram.plan import Fault, choose_fault, plan_faults
from peerdisco_sim.userprogram.report import Report, TrialReport, Verdict
from peerdisco_sim.userprogram.rows import compare_tables
from peerdisco_sim.userprogram.settings import CLEAN_TRIALS, Settings
from peerdisco_sim.userprogram.trial import Outcome, run_trial


def try_program(
    settings: Settings, replay: Callable[[str], str], show: Callable[[str], object]
) -> Report:
    """Test a program under faults. Raises BadInput if `settings.fault` names no step.

    Args:
        settings: The program and the options.
        replay: Returns the command that repeats the named fault.
        show: Receives the progress as pieces of text, which include their line ends.
    """
    if not sys.platform.startswith("linux"):
        raise PeerdiscoError("simulating a program needs Linux. Use a container, or WSL on Windows")
    with tempfile.TemporaryDirectory(prefix="pdsim-") as folder:
        return _Experiment(Path(folder).resolve(), settings, replay, show).run()


class _Experiment:
    def __init__(
        self,
        folder: Path,
        settings: Settings,
        replay: Callable[[str], str],
        show: Callable[[str], object],
    ) -> None:
        self._folder = folder
        self._settings = settings
        self._replay = replay
        self._show = show
        self._report = Report()
        self._first: Outcome | None = None

    def run(self) -> Report:
        if self._try("1", None) is not Verdict.SAME:
            return self._report
        assert self._first is not None
        self._check_coverage(self._first)
        if self._report.gaps:
            return self._report
        faults = self._plan(self._first)
        total = CLEAN_TRIALS + len(faults)
        if self._try(f"{CLEAN_TRIALS}/{total}", None) is Verdict.SAME:
            for number, fault in enumerate(faults, CLEAN_TRIALS + 1):
                self._try(f"{number}/{total}", fault)
        return self._report

    def _try(self, position: str, fault: Fault | None) -> Verdict:
        first = self._first
        trial = TrialReport(description=str(fault or f"{'again ' if first else ''}without faults"))
        if fault is not None:
            trial.fault = fault.name
            trial.lines = fault.step.place.stack
            trial.replay = self._replay(fault.name)
        self._show(f"[{position}] {trial.description} ... ")
        began = time.monotonic()
        try:
            outcome = run_trial(self._folder, self._settings, fault, first)
        except PeerdiscoError as error:
            trial.verdict = Verdict.INCONCLUSIVE
            trial.message = str(error)
        else:
            judge(trial, outcome, first)
            self._first = first or outcome
        trial.seconds = round(time.monotonic() - began, 1)
        is_reference = first is None and trial.verdict is Verdict.SAME
        self._show(f"{'done' if is_reference else trial.verdict} ({trial.seconds:.0f} s)\n")
        self._report.trials.append(trial)
        return trial.verdict

    def _check_coverage(self, first: Outcome) -> None:
        """Record what the trials compare, and whether that is enough for a pass."""
        report = self._report
        for change in compare_tables(first.before, first.after):
            if change.lost.count or change.doubled.count or change.unexpected.count:
                report.tables[change.table] = first.after.get(change.table, Counter()).total()
            else:
                report.notes.append(f"{change.table} has no rows to compare.")
        if names := ", ".join(first.temporary_writes):
            report.notes.append(f"Files in the run's temporary folder are not compared: {names}.")
        outside = ", ".join(first.outside_writes)
        if check := self._settings.check:
            if outside:
                report.notes.append(f"Only {check} checks the writes to {outside}.")
        elif outside:
            report.gaps.append(f"The writes to {outside} cannot be compared. Add --check FILE.")
        elif report.tables:
            report.notes.append(
                "Other side effects, such as inserts into your own database, need --check FILE."
            )
        else:
            intervals = self._settings.list_intervals()
            period = f" between {intervals[0][0]} and {intervals[-1][1]}" if intervals[0][0] else ""
            report.gaps.append(
                "Nothing was compared, because the program changed no rows in a tag or in "
                f"{{shared}}. Create input{period} with --setup FILE, or add --check FILE."
            )

    def _plan(self, first: Outcome) -> list[Fault]:
        settings = self._settings
        if settings.fault:
            return [choose_fault(first.steps, *settings.parse_fault())]
        faults = plan_faults(first.steps, settings.nights, settings.seed)
        if skipped := faults[settings.faults_max :]:
            # The user may choose a partial test, but the default limit must not hide a mistake.
            messages = self._report.notes if settings.max_faults else self._report.gaps
            messages.append(
                f"The test left out {plural(len(skipped), 'fault')}. To try all of them, pass "
                f"--max-faults {len(faults)}."
            )
        return faults[: settings.faults_max]


def judge(trial: TrialReport, outcome: Outcome, first: Outcome | None) -> None:
    """Compare a trial's outcome with the first outcome, and complete the trial's report."""
    trial.strikes = outcome.strikes
    trial.message = outcome.failure
    if first is None:
        trial.verdict = Verdict.INCONCLUSIVE if outcome.failure else Verdict.SAME
    elif outcome.hold:
        trial.verdict = Verdict.NEEDS_A_PERSON
        trial.message = (
            f"The schedule is held, because {outcome.hold}. No night would run until somebody "
            "uses `peerdisco schedule resolve`."
        )
    else:
        trial.differences = compare_tables(first.after, outcome.after)
        if trial.differences or outcome.failure:
            trial.verdict = Verdict.DIFFERENT
        elif trial.fault and not outcome.strikes:
            trial.verdict = Verdict.INCONCLUSIVE
            trial.message = (
                "The fault never struck, because the program did not reach this step again. Make "
                "the program take the same steps each time, and reset outside data in --setup."
            )
