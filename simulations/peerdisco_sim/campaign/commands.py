"""The `peerdisco simulate` subcommands `replay`, `shrink`, `corpus` and `soak`."""

import logging
import shlex
import sys
import time
from collections.abc import Callable
from pathlib import Path

import click
import msgspec

from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco_sim.campaign.campaign import (
    CORPUS,
    Campaign,
    any_seed,
    corpus_runs,
    file_run,
    run_campaign,
    swarm_run,
    swarm_runs,
)
from peerdisco_sim.campaign.execute import check, execute
from peerdisco_sim.campaign.options import KEEP, LEVELS, OUTPUT
from peerdisco_sim.campaign.result import Result, result_of, summary
from peerdisco_sim.campaign.runner import Run
from peerdisco_sim.campaign.shrink import RUNS_MAX, NotFailing, Shrinker
from peerdisco_sim.run.schedule import BadSchedule, decode_schedule


@click.command()
@click.argument("file", type=click.Path(path_type=Path, allow_dash=True))
@click.option("--events", is_flag=True, help="Print everything that was recorded.")
@click.option(
    "--log-level",
    type=LEVELS,
    default="WARNING",
    show_default=True,
    help="Level of the log of the simulated nodes.",
)
@click.option("--digest", is_flag=True, help="Print the digest only.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def replay(file: Path, events: bool, log_level: str, digest: bool, as_json: bool) -> None:
    """Run the schedule in FILE again. `-` reads it from standard input."""
    run = _load_run(file)
    began = time.monotonic()
    outcome = execute(run.schedule, log_level=logging.getLevelName(log_level))
    result = result_of(outcome, run.label, run.replay, time.monotonic() - began)
    if digest:
        click.echo(result.digest)
        return
    if events:
        for event in outcome.events:
            click.echo(f"{event.at:10.4f} {event.node:10} {event.kind:12} {event.detail}")
    click.echo(result.text())
    if as_json:
        click.echo(summary([result]))
    if result.violations:
        sys.exit(1)


@click.command()
@click.argument("file", type=click.Path(path_type=Path), required=False)
@click.option("--seed", type=int, help="Shrink the schedule of this seed instead of a file.")
@click.option("--jobs", type=click.IntRange(min=1), default=None, help="Number of concurrent runs.")
@click.option(
    "--runs",
    type=click.IntRange(min=1),
    default=RUNS_MAX,
    show_default=True,
    help="Maximum number of runs.",
)
@click.option("-o", "--output", type=OUTPUT, help="Where to write the result.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def shrink(
    file: Path | None,
    seed: int | None,
    jobs: int | None,
    runs: int,
    output: Path | None,
    as_json: bool,
) -> None:
    """Save the smallest schedule that fails like this one."""
    if (file is None) == (seed is None):
        raise click.UsageError("pass a FILE or --seed")
    run = swarm_run(seed) if seed is not None else _load_run(file or Path())
    shrinker = Shrinker(processes=jobs or allowed_cores(), runs_max=runs, say=_to_stderr)
    try:
        shrunk = shrinker.shrink(run.schedule)
    except NotFailing as error:
        raise click.ClickException(str(error)) from None
    violation = shrunk.result.violations[0]
    schedule = msgspec.structs.replace(shrunk.schedule, why=f"{violation.name}: {violation.line()}")
    if output is not None:
        output.write_bytes(schedule.encode())
        _to_stderr(f"written to {output} after {shrunk.runs} runs")
    else:
        click.echo(schedule.encode().decode())
    if as_json:
        result = msgspec.structs.replace(
            shrunk.result, replay=f"peerdisco simulate replay {shlex.quote(str(output or '-'))}"
        )
        click.echo(summary([result], rule=violation.name, runs=shrunk.runs))


@click.command()
@click.argument("directory", type=click.Path(path_type=Path, exists=True), default=CORPUS)
@click.option("--jobs", type=click.IntRange(min=1), default=None, help="Number of concurrent runs.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def corpus(directory: Path, jobs: int | None, as_json: bool) -> None:
    """Run all saved schedules in DIRECTORY. Exit with 1 if any fails."""
    try:
        runs = corpus_runs(directory)
    except BadSchedule as error:
        raise click.ClickException(str(error)) from None
    campaign = run_campaign(
        runs, processes=jobs or allowed_cores(), show=make_result_printer(False)
    )
    conclude(campaign, as_json)


@click.command()
@click.option(
    "--minutes",
    type=click.FloatRange(min=0.0),
    default=30.0,
    show_default=True,
    help="How long to run.",
)
@click.option("--seed", type=int, default=None, help="The first seed [random].")
@click.option("--jobs", type=click.IntRange(min=1), default=None, help="Number of concurrent runs.")
@click.option("--keep", type=KEEP, help="Directory in which to save the schedules that fail.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def soak(
    minutes: float, seed: int | None, jobs: int | None, keep: Path | None, as_json: bool
) -> None:
    """Run new seeds for a given time."""
    first = any_seed() if seed is None else seed
    _to_stderr(f"seeds from {first}")
    campaign = run_campaign(
        swarm_runs(first, None),
        processes=jobs or allowed_cores(),
        until=time.monotonic() + 60 * minutes,
        repeat_share=0.0,
        show=make_result_printer(True),
        keep=keep,
        is_drawn=True,
    )
    conclude(campaign, as_json)


def make_result_printer(only_failures: bool) -> Callable[[Result], None]:
    """Return a callback that prints each result, or only the failed results, as they arrive."""

    def show(result: Result) -> None:
        if result.violations or not only_failures:
            click.echo(result.text())

    return show


def conclude(campaign: Campaign, as_json: bool, **more: object) -> None:
    """Print the result of a campaign, and exit with status 1 if it failed."""
    for line in campaign.problems:
        click.echo(f"FAILED: {line}")
    results = campaign.results
    if as_json:
        more |= {"repeated": campaign.repeated, "wall_s": round(campaign.wall_s, 1)}
        click.echo(summary(results, complaints=list(campaign.problems), **more))
    elif len(results) > 1:
        hours = sum(result.virtual_s for result in results) / 3600
        failed = sum(bool(result.violations) for result in results)
        click.echo(
            f"{len(results)} runs, {hours:.2f} cluster-hours in {campaign.wall_s:.0f} s, "
            f"{failed} failed, {campaign.repeated} repeated elsewhere: "
            + ("FAILED" if campaign.failed else "passed")
        )
    if campaign.failed:
        sys.exit(1)


def _load_run(file: Path) -> Run:
    try:
        if str(file) == "-":
            schedule = decode_schedule(sys.stdin.buffer.read())
            check(schedule)
            return Run(schedule, "standard input", "peerdisco simulate replay -")
        return file_run(file)
    except (BadSchedule, OSError) as error:
        raise click.ClickException(str(error)) from None


def _to_stderr(text: str) -> None:
    click.echo(text, err=True)
