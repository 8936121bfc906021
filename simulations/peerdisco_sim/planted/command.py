"""The commands `peerdisco simulate planted` and `canary`, which test the simulator itself.

They inject known bugs, and check that the simulator finds them.
"""

import json
import sys
from dataclasses import replace

import click

from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco_sim.campaign.result import Result, summary
from peerdisco_sim.planted import BUGS, CANARY
from peerdisco_sim.planted.bug import swarm_schedule
from peerdisco_sim.planted.search import SEEDS_MAX, SearchResult, expected_rule, run_planted, search

CANARY_SEEDS = 3


@click.command()
@click.option(
    "--only",
    type=click.Choice(list(BUGS)),
    multiple=True,
    help="Plant only this bug. Can be repeated.",
)
@click.option(
    "--seeds",
    type=click.IntRange(min=1),
    default=SEEDS_MAX,
    show_default=True,
    help="Maximum number of seeds for each bug.",
)
@click.option("--seed", type=int, help="Run this seed once, and show what it finds.")
@click.option("--swarm", is_flag=True, help="Use general schedules instead of each bug's own.")
@click.option("--jobs", type=click.IntRange(min=1), default=None, help="Number of concurrent runs.")
@click.option("--verbose", is_flag=True, help="Print every run.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def planted(
    only: tuple[str, ...],
    seeds: int,
    seed: int | None,
    swarm: bool,
    jobs: int | None,
    verbose: bool,
    as_json: bool,
) -> None:
    """Plant bugs and look for them. The exit status is 1 when one is not found."""

    def show(result: Result) -> None:
        if verbose:
            click.echo(result.text())

    bugs = [BUGS[name] for name in only or BUGS]
    if swarm:
        bugs = [replace(bug, schedule=swarm_schedule) for bug in bugs]
    if seed is not None:
        for bug in bugs:
            click.echo(run_planted(bug, seed).text())
        return
    searches: list[SearchResult] = []
    for bug in bugs:
        searches.append(search(bug, processes=jobs or allowed_cores(), seeds_max=seeds, show=show))
        click.echo(searches[-1].text())
    hits = [outcome for outcome in searches if outcome.rule]
    if as_json:
        click.echo(
            json.dumps(
                {
                    "planted": len(searches),
                    "planted_found": len(hits),
                    "max_seeds_to_find": max((outcome.seeds for outcome in hits), default=0),
                    "cpu_s": round(sum(outcome.cpu_s for outcome in searches), 1),
                    "seeds_to_find": {outcome.bug: outcome.seeds for outcome in hits},
                    "rules": {outcome.bug: outcome.rule for outcome in hits},
                    "missed": [outcome.bug for outcome in searches if not outcome.rule],
                }
            )
        )
    if len(hits) < len(searches):
        sys.exit(1)


@click.command()
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def canary(as_json: bool) -> None:
    """Run seeds that must fail. The exit status is 1 when one of them does not."""
    rules: dict[int, str] = {}
    results: list[Result] = []
    for seed in range(1, CANARY_SEEDS + 1):
        result = run_planted(CANARY, seed)
        results.append(result)
        rules[seed] = expected_rule(CANARY, result)
        if not rules[seed]:
            click.echo(f"{result.text()}\nThe simulator has missed an obvious bug.")
            break
        click.echo(f"seed {seed} fails, as it must: {rules[seed]}")
    missed = [seed for seed, rule in rules.items() if not rule]
    if as_json:
        click.echo(summary(results, rules=rules, lived=missed))
    if missed:
        sys.exit(1)
