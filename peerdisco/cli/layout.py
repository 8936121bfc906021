"""Commands about the layout: which nodes hold data, what a change would move, and lookups."""

from typing import TYPE_CHECKING

import click

from peerdisco.cli.output import client_command
from peerdisco_common.plural import plural
from peerdisco_common.units import size

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.upkeep import LayoutPlan, LayoutRequest


@click.group()
def layout() -> None:
    """Show and change which nodes store data."""


@layout.command()
@client_command
def show(cluster: Cluster, output: Printer) -> None:
    """List the nodes of the layout and what they store."""
    view = cluster.layout()
    rows = [
        (
            node.name,
            node.state if node.alive or node.state == "gone" else f"{node.state}, dead",
            node.zone,
            node.partitions,
            "?" if node.blobs < 0 else node.blobs,
            size(node.bytes),
            size(node.leaving_bytes) if node.leaving_blobs else "",
            node.id,
        )
        for node in view.nodes
    ]
    headers = ("Node", "State", "Zone", "Partitions", "Blobs", "Bytes", "To move", "Id")
    output.table(headers, rows, view)
    if not output.json:
        moving = "; data is being moved" if view.moving else ""
        replicas = f"{view.replicas} replicas"
        if view.requested or view.register_replicas > view.replicas:
            chosen = f"{view.requested} requested" if view.requested else "automatic"
            replicas += f" of blobs, {view.register_replicas} of tags and jobs ({chosen})"
        click.echo(f"epoch {view.epoch}, {replicas}{moving}", err=True)
        if view.given_up:
            names = ", ".join(view.given_up)
            click.echo(
                f"Given up: {names}. A node that returns starts with an empty data directory.",
                err=True,
            )
        if view.awaited:
            names = ", ".join(view.awaited)
            click.echo(
                f"Some tags are unavailable without {names}. If these nodes are lost "
                "permanently, run `peerdisco recover NODE...`",
                err=True,
            )


@layout.command()
@click.argument("action", type=click.Choice(["drain", "remove", "add", "replicas"]))
@click.argument("what", metavar="NODE|NUMBER")
@client_command
def plan(action: str, what: str, cluster: Cluster, output: Printer) -> None:
    """Show what a change would move, without making it."""
    _show_plan(cluster.plan_layout(_request(action, what)), output)


@layout.command()
@click.argument("node")
@click.option("--dry-run", is_flag=True, help="Only show what would be moved.")
@client_command
def drain(node: str, dry_run: bool, cluster: Cluster, output: Printer) -> None:
    """Move all data off a node. The node deletes its copies once other nodes have stored them."""
    _change(_request("drain", node), dry_run, cluster, output)


@layout.command()
@click.argument("node")
@click.option("--dry-run", is_flag=True, help="Only show what would be moved.")
@click.option(
    "--force", is_flag=True, help="Remove the node even if it is dead or still has data to move."
)
@client_command
def remove(node: str, dry_run: bool, force: bool, cluster: Cluster, output: Printer) -> None:
    """Remove a drained node from the layout."""
    _change(_request("remove", node, force=force), dry_run, cluster, output)


@layout.command("give-up")
@click.argument("node")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@client_command
def give_up(node: str, yes: bool, cluster: Cluster, output: Printer) -> None:
    """Continue without a permanently lost node."""
    change = _request("give-up", node)
    if not yes:
        plan = cluster.plan_layout(change)
        for share, what in ((plan.stale, "may lack their last changes"), (plan.lost, "are lost")):
            if share:
                click.echo(f"{100 * share:.3g} % of all tags {what}.", err=True)
        if plan.lost:
            click.echo(
                "To keep the blobs that they refer to, run `peerdisco ddfs gc --hold`.", err=True
            )
        click.confirm(f"Is {node} permanently lost?", abort=True, err=True)
    _change(change, False, cluster, output)


@layout.command()
@click.argument("node")
@click.option("--dry-run", is_flag=True, help="Only show what would be moved.")
@client_command
def add(node: str, dry_run: bool, cluster: Cluster, output: Printer) -> None:
    """Store data again on a node that was drained or removed."""
    _change(_request("add", node), dry_run, cluster, output)


@layout.command()
@click.argument("number", type=click.IntRange(1))
@click.option("--dry-run", is_flag=True, help="Only show what would be moved.")
@client_command
def replicas(number: int, dry_run: bool, cluster: Cluster, output: Printer) -> None:
    """Change the number of copies of all data."""
    _change(_request("replicas", str(number)), dry_run, cluster, output)


@layout.command("register-replicas")
@click.argument("number", type=click.Choice(["3", "5", "auto"]))
@client_command
def register_replicas(number: str, cluster: Cluster, output: Printer) -> None:
    """Change the number of replicas of tags and jobs.

    With 5 replicas, any two nodes may be down at the same time. The number of blob copies does not
    change.

    The default, auto, uses 5 replicas in clusters with at least seven storage nodes. An explicit
    number applies regardless of the cluster's size. The change starts once all storage nodes are
    up.
    """
    from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest

    count = 0 if number == "auto" else int(number)
    view = cluster.change_layout(
        LayoutRequest(action=LayoutAction.REGISTER_REPLICAS, replicas=count)
    )
    if (up := sum(node.state == "up" for node in view.nodes)) < count:
        click.echo(
            f"This takes effect when {count} nodes store data; now there are {up}.", err=True
        )
    if 0 < count < view.replicas:
        click.echo(f"Tags and jobs keep {view.replicas} replicas, as many as blobs have.", err=True)
    output.value(view, "`peerdisco status` shows how many nodes may be lost")


@click.group()
def dht() -> None:
    """Look up keys in the distributed hash table."""


@dht.command()
@click.argument("key")
@client_command
def find(key: str, cluster: Cluster, output: Printer) -> None:
    """Show which nodes store a key. KEY: a blob, tag://NAME, or 40 hexadecimal digits."""
    lookup = cluster.find_key(key)
    lines = [
        f"key {lookup.key}, partition {lookup.partition}, epoch {lookup.epoch}",
        "replicas: " + ", ".join(place.name for place in lookup.home),
    ]
    if lookup.told_by:
        nearest = ", ".join(place.name for place in lookup.nearest)
        lines.append(f"reported by {lookup.told_by}; nearest nodes that responded: {nearest}")
    output.value(lookup, "\n".join(lines))


def _request(action: str, what: str, *, force: bool = False) -> LayoutRequest:
    from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest

    if action != "replicas":
        return LayoutRequest(action=LayoutAction(action), node=what, force=force)
    if not what.isdecimal():
        raise click.BadParameter("must be a number", param_hint="NUMBER")
    return LayoutRequest(action=LayoutAction.REPLICAS, replicas=int(what))


def _change(change: LayoutRequest, dry_run: bool, cluster: Cluster, output: Printer) -> None:
    if dry_run:
        _show_plan(cluster.plan_layout(change), output)
        return
    view = cluster.change_layout(change)
    up = sum(node.state == "up" for node in view.nodes)
    if up < view.replicas:
        click.echo(
            f"Only {up} of {view.replicas} copies of the data can be kept at the moment.", err=True
        )
    output.value(view, f"epoch {view.epoch}; `peerdisco layout show` shows the progress")


def _show_plan(plan: LayoutPlan, output: Printer) -> None:

    rows = [
        (
            node.name,
            node.partitions_before,
            node.partitions_after,
            node.blobs_in,
            size(node.bytes_in),
            node.id,
        )
        for node in plan.nodes
    ]
    headers = ("Node", "Partitions", "After", "Receives blobs", "Bytes", "Id")
    output.table(headers, rows, plan)
    if output.json:
        return
    share = 100 * plan.moved / plan.homes if plan.homes else 0
    click.echo(
        f"{plural(plan.blobs, 'copy')}, {size(plan.bytes)} to move; "
        f"{share:.0f} % of replica assignments",
        err=True,
    )
    if plan.copies < plan.copies_before:
        click.echo(
            f"The number of copies of all data falls from {plan.copies_before} to {plan.copies}",
            err=True,
        )
    if plan.needs_force:
        click.echo(plan.needs_force, err=True)
    if plan.unknown:
        names = ", ".join(plan.unknown)
        click.echo(f"{names} did not report what they store, so the total may be higher", err=True)
