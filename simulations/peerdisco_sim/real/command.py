"""`peerdisco simulate real`: faults on real daemons, drawn at random or read from a file."""

import collections
import contextlib
import json
import os
import shlex
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import click

from peerdisco.errors import PeerdiscoError
from peerdisco_sim.campaign.campaign import file_run
from peerdisco_sim.real.abilities import Abilities, find_abilities
from peerdisco_sim.real.draw import draw_schedule
from peerdisco_sim.real.execute import RealReport, execute_real
from peerdisco_sim.real.namespaces import sweep
from peerdisco_sim.real.shell import ToolFailed
from peerdisco_sim.run.schedule import BadSchedule, Schedule

FAULT_PHASE_S = 60.0
NODES_MAX = 30


@click.command()
@click.argument("file", required=False, type=click.Path(exists=True, dir_okay=False))
@click.option(
    "--minutes",
    type=click.FloatRange(min=0.1),
    default=2.0,
    show_default=True,
    help="How long to run.",
)
@click.option(
    "--nodes",
    type=click.IntRange(1, NODES_MAX),
    default=5,
    show_default=True,
    help="Size of the cluster.",
)
@click.option("--seed", type=int, default=1, show_default=True, help="The first seed.")
@click.option("--loopback", is_flag=True, help="Use no network namespaces or mounts, even as root.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def real(
    file: str | None, minutes: float, nodes: int, seed: int, loopback: bool, as_json: bool
) -> None:
    """Run real daemons with crashes and network faults.

    Runs FILE, or random faults for the given time; the exit status is 1 when
    anything was violated. As root each daemon gets its own network namespace and file
    system; unsupported faults are skipped and listed. Everything is removed at the end.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # as for Ctrl-C, the run cleans up
    log = _quiet if as_json else click.echo
    if not loopback:
        _sweep(log)
    abilities = Abilities("--loopback", "--loopback") if loopback else find_abilities()
    for what, why in (("network", abilities.no_network), ("power", abilities.no_power)):
        if why:
            log(f"no {what} faults: {why}")
    deadline = time.monotonic() + minutes * 60
    reports: list[RealReport] = []
    while not reports or (file is None and time.monotonic() < deadline):
        schedule = _read(file) if file else draw_schedule(seed + len(reports), nodes, FAULT_PHASE_S)
        try:
            replay = _replay(file, schedule, loopback=loopback)
            reports.append(execute_real(schedule, abilities, log, replay))
        except (PeerdiscoError, ToolFailed) as error:
            raise click.ClickException(f"the cluster did not start: {error}") from None
        click.echo(reports[-1].text(), err=as_json)
    if as_json:
        click.echo(summary(reports, abilities))
    elif len(reports) > 1:
        click.echo(_conclusion(reports))
    if any(report.violations for report in reports):
        sys.exit(1)


def summary(reports: list[RealReport], abilities: Abilities) -> str:
    """Return a JSON object with the totals of all runs."""
    kinds: collections.Counter[str] = collections.Counter()
    skipped: collections.Counter[str] = collections.Counter()
    depths: collections.Counter[int] = collections.Counter()
    for report in reports:
        depths += report.depths
        kinds += report.faults
        skipped += report.skipped
    times = [report.lasted_s for report in reports]
    return json.dumps(
        {
            "seeds": len(reports),
            "cluster_hours": round(sum(times) / 3600, 4),
            "faults": kinds.total(),
            "ops": sum(report.operations for report in reports),
            "violations": sum(len(report.violations) for report in reports),
            "undecided": 0,
            "cpu_s": round(sum(os.times()[:4]), 3),
            "fault_kinds": dict(sorted(kinds.items())),
            "knobs": {},
            "jobs": sum(report.jobs for report in reports),
            "ended_below_daemons": {str(depth): depths[depth] for depth in sorted(depths)},
            "unknown": sum(report.unknown for report in reports),
            "skipped": dict(sorted(skipped.items())),
            "no_network": abilities.no_network,
            "no_power": abilities.no_power,
            "failed": [report.replay for report in reports if report.violations],
            "failed_seeds": [report.seed for report in reports if report.violations],
        }
    )


def _conclusion(reports: list[RealReport]) -> str:
    hours = sum(report.lasted_s for report in reports) / 3600
    faults = sum(report.faults.total() for report in reports)
    jobs = sum(report.jobs for report in reports)
    failed = sum(bool(report.violations) for report in reports)
    return (
        f"{len(reports)} runs, {hours:.2f} cluster-hours, {faults} faults, {jobs} jobs, "
        f"{failed} failed"
    )


def _replay(file: str | None, schedule: Schedule, *, loopback: bool) -> str:
    """Return the shell command that repeats this run alone."""
    drawn = ["--seed", str(schedule.seed), "--nodes", str(schedule.nodes), "--minutes", "0.1"]
    words = ["peerdisco", "simulate", "real", *([file] if file else drawn)]
    return shlex.join([*words, "--loopback"] if loopback else words)


def _read(file: str) -> Schedule:
    try:
        schedule = file_run(Path(file)).schedule
    except BadSchedule as error:
        raise click.ClickException(str(error)) from None
    if schedule.nodes > NODES_MAX:
        raise click.ClickException(
            f"{file} has {schedule.nodes} nodes, but at most {NODES_MAX} real daemons can run"
        )
    return schedule


def _sweep(log: Callable[[str], object]) -> None:
    # Without root or `ip`, no earlier run can have left anything.
    with contextlib.suppress(OSError):
        for name in sweep():
            log(f"removed {name}, left by a run that was killed")


def _quiet(_: str) -> None:
    """Discard progress messages: the final report is enough."""
