"""`peerdisco simulate`: runs simulated clusters with faults, and shows how to replay failures."""

import math
import time
from pathlib import Path

import click
from click.core import ParameterSource

from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco_sim.campaign.campaign import (
    UNREACHED_SEEDS_MIN,
    run_campaign,
    scenario_runs,
    swarm_runs,
)
from peerdisco_sim.campaign.commands import (
    conclude,
    corpus,
    make_result_printer,
    replay,
    shrink,
    soak,
)
from peerdisco_sim.campaign.options import DURATION, KEEP
from peerdisco_sim.campaign.swarm import DURATION_S
from peerdisco_sim.measure.command import measure
from peerdisco_sim.planted.command import canary, planted
from peerdisco_sim.real.command import real
from peerdisco_sim.run.schedule import NODES_MAX
from peerdisco_sim.scenarios import SCENARIOS
from peerdisco_sim.timeline.command import timeline
from peerdisco_sim.userjob.command import job
from peerdisco_sim.userprogram.command import program_command

_REPEAT = "Share of the runs to repeat in another process; the digests must be equal."


@click.group()
def simulate() -> None:
    """Run whole clusters under seeded faults."""


@simulate.command()
@click.option(
    "--scenario",
    type=click.Choice(list(SCENARIOS)),
    default="mapreduce",
    show_default=True,
    help="The scenario to run. `peerdisco simulate scenarios` describes them.",
)
@click.option("--seed", type=int, default=1, show_default=True, help="The first seed.")
@click.option("--seeds", type=click.IntRange(min=1), default=1, help="Number of seeds.")
@click.option("--nodes", type=click.IntRange(1, NODES_MAX), help="Size of the cluster.")
@click.option(
    "--swarm",
    is_flag=True,
    help="Generate random faults and workloads from each seed, instead of running a scenario.",
)
@click.option(
    "--duration", type=DURATION, default=DURATION_S, help="Duration of the fault phase, in seconds."
)
@click.option("--jobs", type=click.IntRange(min=1), default=None, help="Number of concurrent runs.")
@click.option(
    "--minutes", type=float, default=math.inf, help="Start no run after this many minutes."
)
@click.option("--repeat", type=click.FloatRange(0, 1), default=0.0, help=_REPEAT)
@click.option("--keep", type=KEEP, help="Directory for schedules that failed.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
@click.pass_context
def run(
    context: click.Context,
    scenario: str,
    seed: int,
    seeds: int,
    nodes: int | None,
    swarm: bool,
    duration: float,
    jobs: int | None,
    minutes: float,
    repeat: float,
    keep: Path | None,
    as_json: bool,
) -> None:
    """Run a scenario, or random faults. The exit status is 1 if any seed fails."""
    without_effect = "scenario" if swarm else "duration"
    if context.get_parameter_source(without_effect) is ParameterSource.COMMANDLINE:
        raise click.UsageError(
            f"--{without_effect} has no effect {'with' if swarm else 'without'} --swarm"
        )
    campaign = run_campaign(
        swarm_runs(seed, seeds, duration_s=duration, nodes=nodes)
        if swarm
        else scenario_runs(scenario, seed, seeds, nodes),
        processes=jobs or allowed_cores(),
        repeat_share=repeat,
        until=time.monotonic() + 60 * minutes,
        show=make_result_printer(only_failures=as_json),
        keep=keep,
        is_drawn=swarm,
    )
    results = sorted(campaign.results, key=lambda result: result.seed)
    if len(results) < seeds:
        click.echo(f"{len(results)} of {seeds} seeds in {minutes:g} minutes")
    if swarm and len(results) < UNREACHED_SEEDS_MIN <= seeds:
        click.echo("Too few seeds have run to check that every rare branch is reached.")
    conclude(
        campaign,
        as_json,
        node_hours=round(sum(outcome.virtual_s * outcome.nodes for outcome in results) / 3600, 4),
        digests=[outcome.digest for outcome in results],
        failed_seeds=[outcome.seed for outcome in results if outcome.violations],
    )


@simulate.command("scenarios")
def list_scenarios() -> None:
    """List the scenarios."""
    for name, schedule in SCENARIOS.items():
        click.echo(f"{name}  {schedule.why} ({schedule.nodes} nodes)")


for _command in (replay, shrink, corpus, soak, canary, job, measure, planted, real, timeline):
    simulate.add_command(_command)
simulate.add_command(program_command)
