"""Commands about the nodes: list, pause, resume."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from peerdisco.cli.output import client_command

if TYPE_CHECKING:
    from peerdisco.cli.output import Output
    from peerdisco.client.cluster import Cluster


@click.command()
@client_command
def show(cluster: Cluster, output: Output) -> None:
    """List the nodes of the cluster."""
    from peerdisco_webui.present import size

    members = cluster.members()
    rows = [
        (
            member.name,
            member.state.value + (", paused" if member.paused else ""),
            f"{member.slots_busy}/{member.slots}",
            size(member.free_bytes) + ("" if member.space == "ok" else f", {member.space}"),
            member.address,
            member.http,
            member.id,
        )
        for member in members
    ]
    headers = ("Node", "State", "Slots busy", "Free", "Peers", "HTTP", "Id")
    output.table(headers, rows, members)


@click.group(invoke_without_command=True, params=show.params)
@click.pass_context
def nodes(ctx: click.Context, /, **options: Any) -> None:
    """List the nodes of the cluster, pause and resume them."""
    if ctx.invoked_subcommand is None:
        ctx.invoke(show, **options)
    else:  # `nodes --peer HOST pause NODE` means the same as `nodes pause NODE --peer HOST`
        ctx.default_map = {ctx.invoked_subcommand: options}


@nodes.command()
@click.argument("node")
@click.option("--reason", default="", help="Shown in the status of the node.")
@client_command
def pause(node: str, reason: str, cluster: Cluster, output: Output) -> None:
    """Give a node no new tasks, also after a restart. Those that it runs continue."""
    view = cluster.pause_node(node, reason)
    output.value(view, f"{view.name} gets no new tasks; {view.slots_busy} still run")


@nodes.command()
@click.argument("node")
@client_command
def resume(node: str, cluster: Cluster, output: Output) -> None:
    """Give a paused node tasks again."""
    view = cluster.resume_node(node)
    output.value(view, f"{view.name} gets tasks again")
