"""`peerdisco token`: create, list and revoke access for programs, machines and browsers."""

from __future__ import annotations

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
@click.option("--read-only", is_flag=True, help="A token that can neither change nor run anything.")
@click.option("--ttl", type=duration, help="Lifetime, such as 90m or 7d [30d; --web: 12h].")
@_name
@click.option(
    "--web",
    is_flag=True,
    help="Print a link that logs you in to the web UI. It works once, within ten minutes.",
)
@client_command
def create(
    cluster: Cluster, output: Printer, *, read_only: bool, ttl: float | None, name: str, web: bool
) -> None:
    """Create a PEERDISCO value for a program on another machine. Keep it secret.

    With --read-only, --ttl or --name the token is strict: a node that cannot learn about
    revocations, for lack of a majority, refuses it.
    """
    is_strict = bool(name or ttl or read_only)
    if web:
        link = cluster.tokens.login(name=name, ttl_s=ttl, read_only=read_only)
        output.value({"link": link.link, **_id(link.id, is_strict=is_strict)}, link.link)
        return
    made = cluster.tokens.create(name=name, ttl_s=ttl, read_only=read_only)
    output.value({"client": made.client, **_id(made.id, is_strict=is_strict)}, made.client)
    _warn(made.notices)


@token.command()
@click.option("--ttl", type=duration, help="Lifetime, such as 90m or 365d [1d].")
@_name
@client_command
def join(cluster: Cluster, output: Printer, ttl: float | None, name: str) -> None:
    """Create a command that joins any number of machines. Keep it secret."""
    made = cluster.tokens.join(name=name, ttl_s=ttl)
    output.value({"join": made.command, **_id(made.id, is_strict=bool(name or ttl))}, made.command)
    _warn(made.notices)


@token.command("list")
@client_command
def list_tokens(cluster: Cluster, output: Printer) -> None:
    """List the valid tokens, without their secrets.

    Of tokens without --read-only, --ttl and --name, only the newest 100 are listed, and none that a
    node printed at its start.
    """
    page = cluster.tokens.list()
    rows = [
        (
            one.id,
            one.name or "-",
            one.kind.value,
            "read-only" if one.read_only else "full",
            time.strftime("%Y-%m-%d %H:%M", time.localtime(one.expires_at)),
            one.creator,
        )
        for one in page.tokens
    ]
    output.table(("Token", "Name", "Kind", "Access", "Expires", "Creator"), rows, page.tokens)
    _warn(page.notices)


@token.command()
@click.argument("which", metavar="TOKEN")
@client_command
def revoke(which: str, cluster: Cluster, output: Printer) -> None:
    """Revoke a token on all nodes, within five seconds.

    TOKEN is an id or a name from `token list`, the token itself, or - to read it from standard
    input. This expels nobody who has joined or run a job with it.
    """
    done = cluster.tokens.revoke(sys.stdin.read() if which == "-" else which)
    name = f" ({done.token.name})" if done.token.name else ""
    headline = f"Revoked the {done.token.kind.value} token {done.token.id}{name}."
    output.value(done, "\n".join((headline, *done.notices)))


def _id(token_id: str, *, is_strict: bool) -> dict[str, str]:
    """Include the token's id only if an option was given, to keep the JSON of earlier releases."""
    return {"id": token_id} if is_strict else {}


def _warn(notices: Iterable[str]) -> None:
    for notice in notices:
        click.echo(f"warning: {notice}", err=True)
