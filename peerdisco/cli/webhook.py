"""`peerdisco webhook`: choose where the cluster reports failed schedules and lost nodes."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from peerdisco.cli.output import client_command
from peerdisco.cli.secret import read_secret_value
from peerdisco_common.plural import plural
from peerdisco_common.rest.webhook import Format
from peerdisco_common.terminal import escape_line

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco_common.rest.webhook import Notification, WebhookView

MESSAGES_SHOWN = 10


@click.group()
def webhook() -> None:
    """Report failed schedules and lost nodes to a URL, such as a Slack channel."""


@webhook.command("set")
@click.argument("url", required=False)
@click.option("--secret", metavar="NAME", help="Take the URL from this secret.")
@click.option("--successes", is_flag=True, help="Also report every successful run.")
@click.option(
    "--format",
    "service",
    type=click.Choice([service.value for service in Format]),
    default=Format.JSON.value,
    show_default=True,
    help="The service that receives the messages. Slack and Mattermost accept json.",
)
@client_command
def set_webhook(
    url: str | None,
    secret: str | None,
    successes: bool,
    service: str,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Set the cluster's webhook, replacing any earlier one.

    Without URL and --secret, the URL is read from standard input, which keeps it out of your
    shell's history. It is stored as a secret, and never shown again.
    """
    if url is None and secret is None:
        url = read_secret_value("URL")
    view = cluster.webhook.set(url, secret=secret, successes=successes, format=service)
    output.value(view, f"{_describe_events(view)} To try it, run `peerdisco webhook test`.")


@webhook.command("show")
@client_command
def show_webhook(cluster: Cluster, output: Printer) -> None:
    """Show the webhook's settings, and the messages that were not delivered."""
    view = cluster.webhook.show()
    lines = _describe(view) if view.secret else ["The cluster has no webhook."]
    output.value(view, "\n".join(map(escape_line, lines)))


@webhook.command("test")
@client_command
def send_test(cluster: Cluster, output: Printer) -> None:
    """Send a test message, and fail if the webhook does not accept it."""
    test = cluster.webhook.test()
    output.value(test, f"The webhook has accepted the test message {test.id} from {test.node}.")


@webhook.command("rm")
@client_command
def remove_webhook(cluster: Cluster, output: Printer) -> None:
    """Remove the webhook, and discard the messages that wait for it."""
    cluster.webhook.remove()
    output.value({"secret": ""}, "The cluster has no webhook now.")


def _describe_events(view: WebhookView) -> str:
    successes = ", and every successful run" if view.successes else ", but no successful runs"
    return f"The webhook receives problems and recoveries{successes}."


def _describe(view: WebhookView) -> Iterator[str]:
    from peerdisco_common.display import moment

    yield _describe_events(view)
    yield f"Its URL is in the secret {view.secret}."
    yield f"Its format is {view.format}."
    yield f"Set by {view.changed_by} at {moment(view.changed_at)} UTC."
    if view.delivered_at:
        yield f"Last notification delivered at {moment(view.delivered_at)} UTC."
    if view.waiting:
        reason = view.error and f", because {view.error}"
        yield f"{plural(len(view.waiting), 'message')} waiting{reason}:"
        yield from _list_messages(view.waiting)
    if view.dropped:
        yield f"{plural(view.dropped, 'message')} given up. Setting the webhook clears this list:"
        yield from _list_messages(view.last_dropped)


def _list_messages(messages: Sequence[Notification]) -> Iterator[str]:
    from peerdisco_common.display import moment

    if len(messages) > MESSAGES_SHOWN:
        yield "  ... (--json lists all)"
    for message in messages[-MESSAGES_SHOWN:]:
        subject = " ".join(filter(None, (message.event, message.run or message.schedule)))
        yield f"  {moment(message.time)} UTC  {subject}  {message.detail}".rstrip()
