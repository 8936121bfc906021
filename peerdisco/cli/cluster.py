"""Commands about the cluster itself: status, nodes, version."""

import json
from typing import TYPE_CHECKING, Any

import click

import peerdisco
from peerdisco.cli.output import client_command
from peerdisco_common.units import size

if TYPE_CHECKING:
    from collections.abc import Sequence

    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.messages import ClusterView, MemberView

STATUS_RETRY_S = 2.0
"""Other commands wait for an outage to end, but `status` must report the outage."""


@click.command()
@click.option(
    "--check",
    is_flag=True,
    help="Exit with status 1 if a node is dead or faulty, the cluster has split, data is "
    "unavailable or cannot be stored, a schedule has a problem, a secret cannot be decrypted, or a "
    "notification was not delivered.",
)
@client_command
def status(check: bool, cluster: Cluster, output: Printer) -> None:
    """Show the cluster's health and which failures it can survive."""
    cluster.session.limit_retries(STATUS_RETRY_S)
    view = cluster.status()
    verdict = view.verdict
    lines = [line for line in (verdict.headline, verdict.detail, verdict.caution) if line]
    extra = f" ({view.slots_busy - view.slots} extra)" if view.slots_busy > view.slots else ""
    lines.append(
        f"{view.slots_busy} of {view.slots} slots busy{extra}; reported by {view.facts.name}"
    )
    if not view.facts.ready:
        lines.append(f"That node is not ready: {view.facts.reason}")
    lines += view.facts.notices
    output.value(view, "\n".join(lines))
    if check and _needs_attention(view):
        raise SystemExit(1)


def _needs_attention(view: ClusterView) -> bool:
    facts = view.facts
    lost_nodes = view.dead + view.faulty
    is_broken = view.verdict.level == "danger" or lost_nodes or facts.lost_blobs or not facts.ready
    schedules = facts.failed_schedules + facts.held_schedules + facts.overdue_schedules
    will_fail = not facts.can_store or set(facts.hazards) - {"disk_low"}
    return bool(is_broken or will_fail or schedules or facts.undelivered_notifications)


@click.command()
@client_command
def certificate(cluster: Cluster, output: Printer) -> None:
    """Print the cluster's CA certificate.

    Other programs use this PEM certificate to verify nodes. The command checks the certificate
    against the client string. Programs such as Prometheus must request the server name
    node.peerdisco.
    """
    pem = cluster.certificate()
    output.value({"certificate": pem}, pem.rstrip())


@click.command()
@client_command
def list_nodes(cluster: Cluster, output: Printer) -> None:
    """List the nodes of the cluster."""
    from peerdisco_common.display import gpus, memory

    members = cluster.members()
    rows = [
        (
            member.name,
            _state(member),
            f"{member.slots_busy}/{member.slots}",
            size(member.free_bytes) + ("" if member.space == "ok" else f", {member.space}"),
            member.address,
            member.http,
            member.id,
        )
        for member in members
    ]
    headers = ("Node", "State", "Slots busy", "Free", "Peers", "HTTP", "Id")
    more_rows = [
        (member.name, memory(member), gpus(member), ",".join(member.labels)) for member in members
    ]
    more_headers = ("Node", "Memory reserved", "GPUs taken", "Labels")
    if output.fancy and not output.json:  # one table would be wider than most terminals
        output.table(headers, rows, members)
        click.echo()
        with_ids = [(*row, member.id) for row, member in zip(more_rows, members, strict=True)]
        output.table((*more_headers, "Id"), with_ids, members)  # nodes may have the same name
        click.echo()
        click.echo(_builds(members))
    else:  # scripts count columns from either end
        joined = [(*row, *more[1:]) for row, more in zip(rows, more_rows, strict=True)]
        output.table((*headers, *more_headers[1:]), joined, members)


def _builds(members: Sequence[MemberView]) -> str:
    """Return one line for each build, with the nodes that run that build."""
    from peerdisco_common.display import few, release
    from peerdisco_common.grouping import group_pairs
    from peerdisco_common.terminal import escape_line

    names = group_pairs((release(member) or "unknown", member.name) for member in members)
    return "\n".join(
        escape_line(f"Version {build}: {few(node_names) if len(names) > 1 else 'all nodes'}")
        for build, node_names in sorted(names.items())
    )


def _state(member: MemberView) -> str:
    more = ("ephemeral" * member.ephemeral, member.drain, "paused" * bool(member.paused))
    return ", ".join(filter(None, (member.state.value, "faulty" * bool(member.fault), *more)))


@click.group(invoke_without_command=True, params=list_nodes.params)
@click.pass_context
def nodes(ctx: click.Context, /, **options: Any) -> None:
    """List the nodes of the cluster, pause and resume them."""
    if ctx.invoked_subcommand is None:
        ctx.invoke(list_nodes, **options)
    else:  # `nodes --peer HOST pause NODE` means the same as `nodes pause NODE --peer HOST`
        ctx.default_map = {ctx.invoked_subcommand: options}


@nodes.command()
@click.argument("node")
@click.option("--reason", default="", help="A note to show in the node's status.")
@client_command
def pause(node: str, reason: str, cluster: Cluster, output: Printer) -> None:
    """Stop assigning new tasks to a node.

    Running tasks continue. The node stays paused after a restart.
    """
    view = cluster.pause_node(node, reason)
    output.value(view, f"{view.name} gets no new tasks; slots still busy: {view.slots_busy}")


@nodes.command()
@click.argument("node")
@client_command
def resume(node: str, cluster: Cluster, output: Printer) -> None:
    """Allow a paused node to receive tasks again."""
    view = cluster.resume_node(node)
    output.value(view, f"{view.name} gets tasks again")


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def version(as_json: bool) -> None:
    """Print the version, the build, and any missing optional components."""
    from peerdisco.host.own_build import own_build
    from peerdisco.native import missing

    if as_json:
        about = {"version": peerdisco.__version__, "native_missing": missing, "build": own_build()}
        click.echo(json.dumps(about))
        return
    click.echo(f"peerdisco {peerdisco.__version__} (build {own_build()})")
    if missing:
        click.echo(
            f"The compiled module is missing, so jobs take more CPU time: {missing}", err=True
        )
