"""`peerdisco secret`: store the API keys and passwords that jobs need."""

import codecs
import re
import sys
import time
from typing import TYPE_CHECKING

import click

from peerdisco.cli.output import client_command
from peerdisco.spec.variables import SECRET_BYTES_MAX

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster


@click.group()
def secret() -> None:
    """Store API keys and passwords for jobs."""


@secret.command("set")
@click.argument("name")
@client_command
def set_secret(name: str, cluster: Cluster, output: Printer) -> None:
    """Store a secret, whose value is read from standard input.

    peerdisco secret set OPENAI_API_KEY < key.txt

    One trailing newline is removed. Anyone who may run a job can read a secret.
    """
    cluster.secrets.set(name, read_secret_value("Value"))
    output.value({"name": name}, f"Stored the secret {name}.")


@secret.command("list")
@client_command
def list_secrets(cluster: Cluster, output: Printer) -> None:
    """List the secrets, without their values."""
    secrets = cluster.secrets.list()
    rows = [
        (
            entry.name,
            time.strftime("%Y-%m-%d %H:%M", time.localtime(entry.changed_at)),
            entry.changed_by,
            "ready" if entry.readable else "set it again: the cluster secret has changed",
        )
        for entry in secrets
    ]
    output.table(("Secret", "Changed", "By", "State"), rows, secrets)


@secret.command("rm")
@click.argument("name")
@client_command
def remove_secret(name: str, cluster: Cluster, output: Printer) -> None:
    """Remove a secret. Tasks that already have its value keep it."""
    cluster.secrets.remove(name)
    output.value({"name": name}, f"Removed the secret {name}.")


def read_secret_value(prompt: str) -> str:
    """Read a value from standard input, without showing it on a terminal."""
    if sys.stdin.isatty():
        return str(click.prompt(prompt, hide_input=True, err=True))
    data = sys.stdin.buffer.read(4 * SECRET_BYTES_MAX)  # enough for the node to see an excess
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError:
        raise click.UsageError(
            "the value is not UTF-8 text: encode binary data with base64"
        ) from None
    return re.sub(r"\r?\n\Z", "", text)
