"""`peerdisco simulate job`: a user's own job under faults."""

import atexit
import shlex
import sys

import click

from peerdisco.client.simulating import forbid_clusters
from peerdisco.errors import PeerdiscoError
from peerdisco_sim.campaign.options import DURATION
from peerdisco_sim.campaign.result import Result
from peerdisco_sim.userjob.load import load_program
from peerdisco_sim.userjob.trial import STORM_S, try_job


@click.command()
@click.argument("file")
@click.option("--input", "inputs", multiple=True, help="An input to use instead of the job's own.")
@click.option(
    "--nodes", type=click.IntRange(1, 50), default=5, show_default=True, help="Size of the cluster."
)
@click.option(
    "--seeds", type=click.IntRange(min=0), default=20, show_default=True, help="Number of seeds."
)
@click.option("--seed", type=int, default=1, show_default=True, help="The first seed.")
@click.option(
    "--duration",
    type=DURATION,
    default=STORM_S,
    show_default=True,
    help="Duration of the fault phase, in seconds.",
)
@click.option(
    "--jobs", type=click.IntRange(min=1), default=None, help="Number of concurrent clusters."
)
@click.option("--verbose", is_flag=True, help="Print a line for every seed.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def job(
    file: str,
    inputs: tuple[str, ...],
    nodes: int,
    seeds: int,
    seed: int,
    duration: float,
    jobs: int | None,
    verbose: bool,
    as_json: bool,
) -> None:
    """Run a job under faults, and compare its results.

    FILE defines map and reduce functions or a Job class (FILE:CLASS), as for `peerdisco job
    submit`. Each simulated run must produce the same results as a run in a single process. The exit
    status is 1 if any result differs. For datasets, maps and whole programs, use `peerdisco
    simulate program`.
    """

    def replay(number: int) -> str:
        words = ["peerdisco", "simulate", "job", file, "--nodes", str(nodes)]
        words += [word for name in inputs for word in ("--input", name)]
        words += ["--seeds", "1" if number else "0", "--seed", str(number or 1)]
        words += ["--duration", f"{duration}"] if duration != STORM_S else []
        return shlex.join(words)

    def show(result: Result) -> None:
        bar.update(1)
        if verbose:
            click.echo(result.text())

    hidden = verbose or not sys.stderr.isatty()
    waiting = click.progressbar(length=1 + seeds, label="Clusters", file=sys.stderr, hidden=hidden)
    try:
        program = load_program(file, inputs or None, nodes=nodes)
        # Say so, or an endless loop in the job looks like a hang of the simulator.
        if sys.stderr.isatty():
            click.echo("Running the job in this process to compute its expected results.", err=True)
        with waiting as bar:
            trial = try_job(
                program,
                nodes=nodes,
                seeds=range(seed, seed + seeds),
                replay=replay,
                duration_s=duration,
                processes=jobs,
                show=show,
            )
    except PeerdiscoError as error:
        click.echo(str(error), err=True)
        sys.exit(error.exit_code)
    finally:
        atexit.register(forbid_clusters)  # This runs before any exit handlers of the file.
    click.echo(trial.text())
    if as_json:
        click.echo(trial.json())
    if not trial.exact:
        sys.exit(1)
