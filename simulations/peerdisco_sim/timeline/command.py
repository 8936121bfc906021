"""`peerdisco simulate timeline`: a run as one web page."""

import logging
import time
from pathlib import Path

import click

from peerdisco_sim.campaign.campaign import file_run, swarm_run
from peerdisco_sim.campaign.execute import execute
from peerdisco_sim.campaign.options import LEVELS, OUTPUT
from peerdisco_sim.campaign.result import result_of, summary
from peerdisco_sim.run.schedule import BadSchedule
from peerdisco_sim.timeline.page import render
from peerdisco_sim.timeline.watch import MESSAGES_MAX, Sampler


@click.command()
@click.argument("file", type=click.Path(path_type=Path), required=False)
@click.option("--seed", type=int, help="Run this seed's schedule instead of a file.")
@click.option("-o", "--output", type=OUTPUT, required=True, help="Where to write the page.")
@click.option(
    "--messages",
    type=click.IntRange(min=0),
    default=MESSAGES_MAX,
    show_default=True,
    help="Maximum number of messages on the page.",
)
@click.option(
    "--log-level",
    type=LEVELS,
    default="WARNING",
    show_default=True,
    help="Level of the log of the simulated nodes.",
)
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def timeline(
    file: Path | None, seed: int | None, output: Path, messages: int, log_level: str, as_json: bool
) -> None:
    """Run the schedule in FILE and write it as one HTML page.

    The page has a row for each node, with its states, tasks and events, and on demand the last
    messages before the first violation. It needs no network.
    """
    if (file is None) == (seed is None):
        raise click.UsageError("pass a FILE or --seed")
    try:
        run = swarm_run(seed) if seed is not None else file_run(file or Path())
        sampler = Sampler(messages)
        began = time.monotonic()
        outcome = execute(
            run.schedule, log_level=logging.getLevelName(log_level), watchers=[sampler]
        )
        result = result_of(outcome, run.label, run.replay, time.monotonic() - began)
        page = render(outcome, sampler, title=run.label, replay=run.replay)
        output.write_text(page, encoding="utf-8")
    except (BadSchedule, OSError) as error:
        raise click.ClickException(str(error)) from None
    verdict = outcome.failures[0].line() if outcome.failures else "no violation"
    click.echo(f"{output}: {len(outcome.events)} events, {verdict}")
    if as_json:
        click.echo(summary([result], output=str(output), events=len(outcome.events)))
