"""Commands about Raft groups: the one that agrees on the layout, and one for each running job."""

from typing import TYPE_CHECKING

import click

from peerdisco.cli.output import client_command

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.raft import GroupDetail


@click.group()
def raft() -> None:
    """Inspect Raft groups, and recover one that lost its majority permanently."""


@raft.command("list")
@client_command
def list_groups(cluster: Cluster, output: Printer) -> None:
    """List all groups with their leaders and voters."""
    groups = cluster.raft_groups()
    rows = [
        (group.name, group.state.value, group.leader, group.term, " ".join(group.voters))
        for group in groups
    ]
    output.table(("Group", "State", "Leader", "Term", "Voters"), rows, groups)


@raft.command()
@click.argument("group")
@client_command
def show(group: str, cluster: Cluster, output: Printer) -> None:
    """Show the members, leader, logs and last election of a group."""
    detail = cluster.raft_group(group)
    if output.json:
        output.value(detail)
        return
    click.echo("\n".join(_summary(detail)))
    rows = [
        (
            member.node,
            member.part,
            member.role,
            *(
                "?" if number < 0 else number
                for number in (
                    member.term,
                    member.last,
                    member.match,
                    member.commit,
                    member.applied,
                    member.snapshot,
                )
            ),
            member.id,
        )
        for member in detail.members
    ]
    headers = ("Node", "Part", "Role", "Term", "Last", "Match", "Commit", "Applied", "Snapshot")
    output.table((*headers, "Id"), rows, detail)


@raft.command()
@click.argument("group")
@click.option(
    "--keep",
    metavar="NODE",
    required=True,
    help="The node whose copy of the group's state is kept.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@client_command
def recover(group: str, keep: str, yes: bool, cluster: Cluster, output: Printer) -> None:
    """Make one node the only member of a group that lost its majority.

    Data that only the lost nodes had is lost.
    """
    plan = cluster.recover(group, keep, confirmed=False)
    if not yes:
        click.echo(f"{plan.name}: {plan.kept} becomes the only member;", err=True)
        click.echo(f"{plan.consequence}.", err=True)
        click.confirm("Are the other nodes permanently lost?", abort=True, err=True)
    result = cluster.recover(group, keep, confirmed=True)
    output.value(
        result, f"{result.name}: {result.kept} is now the only member; {result.consequence}"
    )


def _summary(detail: GroupDetail) -> list[str]:
    led = f"led by {detail.leader}" if detail.leader else detail.state.value
    lines = [f"{detail.name}: {led}, term {detail.term}"]
    if detail.detail:
        lines.append(detail.detail)
    last = detail.election
    if last is not None:
        ago = round(last.seconds_ago)
        lines.append(
            f"last election: {last.node} was a candidate in term {last.term} {ago} s ago "
            f"({last.cause})"
        )
    if detail.era:
        why = detail.recovery or "its reason is unknown to the nodes that respond"
        lines.append(f"recovery generation {detail.era}: {why}")
    return lines
