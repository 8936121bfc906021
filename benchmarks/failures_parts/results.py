"""Checks the result of each run, saves finished runs, and computes the figures over all runs."""

import json
import statistics
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import NamedTuple

from failures_parts.rows import RANDOM, REPAIRED, ROWS

OURS = "peerdisco"
COLUMNS = (
    "Fault",
    "System",
    "Exact results",
    "Seconds lost",
    "Repeated tasks",
    "Duplicate rows",
    "Manual steps",
)


class Case(NamedTuple):
    """Identifies one benchmark run by its system, fault, seed and round.

    The field `row` names the fault, because each fault has a row in the results table.
    """

    system: str
    row: str
    seed: int
    round: int


@dataclass(frozen=True)
class Result:
    """The measurements and the verdict of one run.

    Attributes:
        verdict: `exact`, `duplicates`, `wrong`, `unreadable` or `unfinished`.
        lost_s: The time beyond the ideal schedule, or None if the program did not finish.
        steps: How often a supervisor had to start a head or the program again.
        busy: The fraction of this computer's CPU time that was in use during the run.
    """

    case: Case
    verdict: str
    lost_s: float | None
    repeated_tasks: int
    duplicate_rows: int
    steps: int
    busy: float


def judge(rows: Sequence[str] | None, expected: Sequence[str]) -> tuple[str, int]:
    """Check a run's output rows, and return a verdict and the number of duplicates.

    `rows` is None if the program did not succeed, and empty if its result could not be read.
    """
    if rows is None:
        return "unfinished", 0
    if not rows:
        return "unreadable", 0
    duplicates = count_repeats(rows)
    if set(rows) != set(expected):
        return "wrong", duplicates
    return ("duplicates" if duplicates else "exact"), duplicates


def count_repeats(items: Sequence[str]) -> int:
    return len(items) - len(set(items))


def save(path: Path, result: Result) -> None:
    """Append a run to a file of JSON lines. Concatenating two such files merges them."""
    with path.open("a") as file:
        file.write(json.dumps(asdict(result)) + "\n")


def load(path: Path, seed: int) -> dict[Case, Result]:
    """Return the saved runs with this seed. If a case was saved twice, the later run wins."""
    lines = path.read_text().splitlines() if path.exists() else []
    results = [
        Result(**{**fields, "case": Case(*fields["case"])}) for fields in map(json.loads, lines)
    ]
    return {result.case: result for result in results if result.case.seed == seed}


def compute_keys(results: Sequence[Result]) -> dict[str, object]:
    """Compute the summary figures that are checked against performance targets.

    A figure is None if no run has measured it.
    """
    random_runs = _select(results, OURS, RANDOM)
    wrong_runs = sum(run.verdict != "exact" for run in random_runs)
    delays = [run.lost_s for run in random_runs if run.lost_s is not None]
    peers = {result.case.system for result in results} - {OURS}
    gaps = []
    for row in ROWS:
        ours = _select(results, OURS, row)
        if row == REPAIRED or not ours or any(run.verdict != "exact" for run in ours):
            continue
        theirs = [_compute_median_s(_select(results, peer, row)) for peer in peers]
        if exact := [delay for delay in theirs if delay is not None]:
            gaps.append(round(_compute_median_s(ours) - min(exact), 1))
    no_fault_s = _compute_median_s(_select(results, OURS, "none"))
    return {
        "random_runs": len(random_runs),
        "wrong_runs": wrong_runs if random_runs else None,
        "no_fault_s": None if no_fault_s is None else round(no_fault_s, 2),
        "lost_s": max(delays, default=None),
        "behind_peer_s": max(gaps, default=None),
    }


def format_table(results: Sequence[Result], services: Mapping[str, Sequence[str]]) -> str:
    """Format the results as a Markdown table, with a line for each fault and system.

    A list of the extra services that each system needs follows the table.
    """
    table = [COLUMNS, ["---"] * len(COLUMNS)]
    for row, title in (ROWS | {RANDOM: "A random machine at a random time"}).items():
        runs = {system: _select(results, system, row) for system in services}
        table += [[title, name, *_format_cells(runs[name])] for name in runs if runs[name]]
    lines = [*(f"| {' | '.join(cells)} |" for cells in table), ""]
    lines += [f"{name} needs: {', '.join(used) or 'nothing'}" for name, used in services.items()]
    return "\n".join(lines)


def _format_cells(runs: Sequence[Result]) -> list[str]:
    verdicts = Counter(run.verdict for run in runs)
    exact = f"{verdicts.pop('exact', 0)} of {len(runs)}"
    delays = [run.lost_s for run in runs if run.verdict == "exact"]
    lost = f"{statistics.median(delays):.1f}" if delays else ""
    if len(delays) > 1:
        lost += f" ({min(delays):.1f} to {max(delays):.1f})"
    return [
        ", ".join([exact, *(f"{count} {verdict}" for verdict, count in verdicts.items())]),
        lost,
        f"{statistics.median(run.repeated_tasks for run in runs):g}",
        str(max(run.duplicate_rows for run in runs)),
        "repair by hand" if verdicts["unfinished"] else str(max(run.steps for run in runs)),
    ]


def _select(results: Sequence[Result], system: str, row: str) -> list[Result]:
    return [result for result in results if (result.case.system, result.case.row) == (system, row)]


def _compute_median_s(runs: Sequence[Result]) -> float | None:
    """Return the median time lost to faults, over the runs whose result was correct.

    The result is None if there is no such run.
    """
    delays = [run.lost_s for run in runs if run.verdict == "exact"]
    return statistics.median(delays) if delays else None
