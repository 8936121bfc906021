"""The REST messages about the cluster's webhook, and the notifications sent to it.

No notification or response contains the webhook's URL.
"""

import enum

import msgspec


class Event(enum.StrEnum):
    """The kind of event that a webhook notification reports."""

    FAILED = "schedule_failed"
    HELD = "schedule_held"
    OVERDUE = "schedule_overdue"
    REVOKED = "schedule_revoked"
    SKIPPED = "schedule_skipped"
    RECOVERED = "schedule_recovered"
    SUCCEEDED = "schedule_succeeded"
    TOLERANCE_LOST = "fault_tolerance_lost"
    TOLERANCE_RESTORED = "fault_tolerance_restored"
    DISK_LOW = "disk_low"
    SECRET_UNREADABLE = "secret_unreadable"  # noqa: S105 - a name, not a value
    PROGRAM_UNRUNNABLE = "program_unrunnable"
    CLUSTER_SPLIT = "cluster_split"
    TEST = "test"


class Format(enum.StrEnum):
    """The kind of service that receives the notifications."""

    JSON = "json"
    TEAMS = "teams"
    GOOGLE_CHAT = "google-chat"
    DISCORD = "discord"
    HEALTHCHECKS = "healthchecks"


class Notification(msgspec.Struct, frozen=True, kw_only=True):
    """The body of a request to the webhook.

    Attributes:
        id: The same in every delivery of this message, so that a receiver can drop duplicates.
        event: A value of `Event`. Later releases may add values.
        time: When the cluster noticed the event, in seconds since the epoch.
        text: The whole message, escaped for Slack and Mattermost.
        detail: The error or the reason that `text` quotes, without that escaping.
    """

    id: str
    event: str
    time: float
    cluster: str
    schedule: str
    run: str
    text: str
    detail: str


class NewWebhook(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """The body of a request that sets the webhook, either by its URL or by a secret's name."""

    url: str = ""
    secret: str = ""
    successes: bool = False
    format: Format = Format.JSON


class WebhookView(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the webhook, and the state of its deliveries.

    Attributes:
        secret: The name of the secret that contains the URL. It is empty if there is no webhook.
        successes: Whether successful runs are reported too.
        delivered_at: When the latest message was delivered, or 0.
        error: Why the last attempt to deliver the waiting messages failed, if there was one.
        waiting: The messages that remain to be delivered, oldest first.
        dropped: How many messages were dropped undelivered since the webhook was last set.
        last_dropped: The last few dropped messages.
        format: A value of `Format`. Later releases may add values.
    """

    secret: str = ""
    successes: bool = False
    changed_at: float = 0.0
    changed_by: str = ""
    delivered_at: float = 0.0
    error: str = ""
    waiting: tuple[Notification, ...] = ()
    dropped: int = 0
    last_dropped: tuple[Notification, ...] = ()
    format: str = Format.JSON.value


class WebhookTest(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a test message that `node` has sent. `error` is empty after a success."""

    id: str
    node: str
    error: str
