"""`peerdisco token`: create, list and revoke access for programs, machines and browsers."""

import shlex
import sys
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING

import click

from peerdisco.cli.output import client_command
from peerdisco_common.units import duration

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster

_name = click.option("--name", default="", help="A name for `token list` and `token revoke`.")


@click.group()
def token() -> None:
    """Give machines and programs access, and revoke it."""


@token.command()
@click.option(
    "--read-only", is_flag=True, help="Create a token that cannot change data or run jobs."
)
@click.option(
    "--ttl",
    type=duration,
    help="The token's lifetime, such as 90m or 7d.  [default: 30d, or 12h with --web]",
)
@_name
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="HOST[:PORT],...",
    help="The nodes' public addresses, for a machine outside their network. Name several, so that "
    "the token survives a node failure.  [default: the nodes' own addresses]",
)
@click.option(
    "--web",
    is_flag=True,
    help="Print a link that logs you in to the web UI. It works once, within ten minutes.",
)
@client_command
def create(
    cluster: Cluster,
    output: Printer,
    *,
    read_only: bool,
    ttl: float | None,
    name: str,
    addresses: tuple[str, ...],
    web: bool,
) -> None:
    """Create a PEERDISCO value for a program on another machine. Keep the value secret.

    A token that is created with --read-only, --ttl or --name is strict. A node rejects strict
    tokens while it is cut off from the majority, because it cannot check for revocations.
    """
    is_strict = bool(name or ttl or read_only)
    if web and addresses:
        raise click.UsageError(
            "--web takes no --address. Create a token with --address first, and then run "
            "`peerdisco token create --web` on the machine that uses that token"
        )
    if web:
        link = cluster.tokens.login(name=name, ttl_s=ttl, read_only=read_only)
        output.value({"link": link.link, **_id(link.id, is_strict=is_strict)}, link.link)
        return
    created = cluster.tokens.create(name=name, ttl_s=ttl, read_only=read_only, addresses=addresses)
    output.value({"client": created.client, **_id(created.id, is_strict=is_strict)}, created.client)
    _warn(created.notices)


@token.command()
@click.option(
    "--ttl", type=duration, help="The token's lifetime, such as 90m or 365d.  [default: 1d]"
)
@_name
@click.option("--token-only", is_flag=True, help="Print only the value for --join, for scripts.")
@client_command
def join(cluster: Cluster, output: Printer, ttl: float | None, name: str, token_only: bool) -> None:
    """Create a command that joins any number of machines. Keep it secret.

    If this node's client port is open, the command also opens the client port of each new node.
    """
    created = cluster.tokens.join(name=name, ttl_s=ttl)
    command = " ".join((created.command, *map(shlex.quote, created.options)))
    if token_only:
        command = created.command.split()[-1]
    output.value({"join": command, **_id(created.id, is_strict=bool(name or ttl))}, command)
    _warn(created.notices)


@token.command("list")
@client_command
def list_tokens(cluster: Cluster, output: Printer) -> None:
    """List the valid tokens, without their secrets.

    Tokens that were created without --read-only, --ttl or --name are limited to the newest 100. The
    tokens that nodes print at startup are not listed.
    """
    page = cluster.tokens.list()
    rows = [
        (
            entry.id,
            entry.name or "-",
            entry.kind.value,
            "read-only" if entry.read_only else "full",
            time.strftime("%Y-%m-%d %H:%M", time.localtime(entry.expires_at)),
            entry.creator,
        )
        for entry in page.tokens
    ]
    output.table(("Token", "Name", "Kind", "Access", "Expires", "Creator"), rows, page.tokens)
    _warn(page.notices)


@token.command()
@click.argument("which", metavar="TOKEN")
@client_command
def revoke(which: str, cluster: Cluster, output: Printer) -> None:
    """Revoke a token on all nodes, within five seconds.

    TOKEN is an ID or a name from `token list`, the token itself, or - to read the token from
    standard input. Revoking a token does not lock out anyone who has already used it to join a node
    or to run a job.
    """
    result = cluster.tokens.revoke(sys.stdin.read() if which == "-" else which)
    name = f" ({result.token.name})" if result.token.name else ""
    headline = f"Revoked the {result.token.kind.value} token {result.token.id}{name}."
    output.value(result, "\n".join((headline, *result.notices)))


def _id(token_id: str, *, is_strict: bool) -> dict[str, str]:
    """Return the token's id as a JSON field if `is_strict` is set, and no field otherwise.

    `is_strict` means that an option was given. Without options, the JSON stays as in earlier
    releases.
    """
    return {"id": token_id} if is_strict else {}


def _warn(notices: Iterable[str]) -> None:
    for notice in notices:
        click.echo(f"warning: {notice}", err=True)
