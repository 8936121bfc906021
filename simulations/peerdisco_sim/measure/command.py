"""`peerdisco simulate measure`: measures a large job on a large simulated cluster.

Each callback takes as much virtual time as it uses CPU time.
"""

from pathlib import Path

import click
import msgspec

from peerdisco_sim.campaign.options import OUTPUT
from peerdisco_sim.measure.big_job import Measurements, Plan, Recording
from peerdisco_sim.measure.big_job import measure as run
from peerdisco_sim.measure.meter import Meter

DEFAULT = Plan()


@click.command()
@click.argument("file", type=click.Path(path_type=Path, exists=True), required=False)
@click.option(
    "--nodes",
    type=click.IntRange(min=3),
    default=DEFAULT.nodes,
    show_default=True,
    help="Size of the cluster.",
)
@click.option(
    "--slots",
    type=click.IntRange(min=1),
    default=DEFAULT.slots,
    show_default=True,
    help="Slots of each node.",
)
@click.option(
    "--tasks",
    type=click.IntRange(min=1),
    default=DEFAULT.tasks,
    show_default=True,
    help="Number of tasks.",
)
@click.option(
    "--partitions",
    type=click.IntRange(min=0),
    default=DEFAULT.partitions,
    help="Number of reduce tasks to add. Their shuffle is only modelled.",
)
@click.option(
    "--task-seconds",
    type=click.FloatRange(min=0),
    default=DEFAULT.task_s,
    help="Duration of a task.",
)
@click.option(
    "--killed",
    type=click.IntRange(min=0),
    default=DEFAULT.killed,
    show_default=True,
    help="Number of nodes to kill during the job.",
)
@click.option("--seed", type=int, default=DEFAULT.seed, show_default=True, help="Seed of the run.")
@click.option("-o", "--output", type=OUTPUT, help="Where to write the recording.")
@click.option("--json", "as_json", is_flag=True, help="End with one line of JSON.")
def measure(
    file: Path | None,
    nodes: int,
    slots: int,
    tasks: int,
    partitions: int,
    task_seconds: float,
    killed: int,
    seed: int,
    output: Path | None,
    as_json: bool,
) -> None:
    """Run a large job on a large cluster, and find slow callbacks.

    Each callback advances the simulated clock by its real CPU time. These times are saved in the
    recording, so passing a recording as FILE repeats the run exactly.
    """
    plan = Plan(nodes, slots, tasks, task_seconds, killed, seed=seed, partitions=partitions)
    meter = Meter()
    if file is not None:
        try:
            recording = msgspec.json.decode(file.read_bytes(), type=Recording)
        except msgspec.MsgspecError as error:
            raise click.ClickException(f"{file} is not a recording: {error}") from None
        plan = recording.plan
        meter = recording.meter()
    measured = run(plan, meter)
    _show(plan, measured)
    if output is not None:
        output.write_bytes(msgspec.json.encode(Recording.of(plan, meter)))
    if as_json:
        click.echo(msgspec.json.encode(measured).decode())


def _show(plan: Plan, measured: Measurements) -> None:
    click.echo(
        f"{plan.tasks + plan.partitions} tasks of {plan.task_s:g} s on {plan.nodes} nodes "
        f"of {plan.slots} slots: "
        f"{measured.makespan_s:.2f} s (ideal {plan.ideal_s:g} s), {measured.terms} coordinators, "
        f"busiest event loop {measured.busiest_s:.2f} CPU s, "
        f"coordinator {measured.coordinator_mb:.0f} MB"
    )
    click.echo("Slowest callbacks:")
    for callback in measured.slowest:
        click.echo(f"{1000 * callback.cost_s:8.1f} ms  {callback.node:5} {callback.name}")
