"""Builds the request that each kind of service expects for a notification."""

from yarl import URL

from peerdisco.node.notifications.core import State
from peerdisco.node.notifications.outbox import Report
from peerdisco.node.notifications.wording import build_notification, describe_report, quote_as_code
from peerdisco_common.rest.webhook import Event, Format

_DISCORD_SUPPRESS_EMBEDS = 1 << 2
_CARD_SCHEMA = "http://adaptivecards.io/schemas/adaptive-card.json"
_NO_FAILURES = (
    Event.SUCCEEDED,
    Event.RECOVERED,
    Event.TOLERANCE_RESTORED,
    Event.TEST,
)
_ANGLE_QUOTES = str.maketrans("<>", "\u2039\u203a")
"""Google Chat has no escape for the brackets of a mention such as `<users/all>`."""


def build_request(url: URL, state: State, report: Report, cluster: str) -> tuple[URL, object]:
    """Return the URL and the JSON body with which the webhook receives a report."""
    assert state.webhook is not None
    match state.webhook.format:
        case Format.TEAMS:
            return url, _build_card(f"peerdisco: {describe_report(report)}")
        case Format.GOOGLE_CHAT:
            text = describe_report(report, quote_as_code).translate(_ANGLE_QUOTES)
            return url, {"text": f"peerdisco: {text}"}
        case Format.DISCORD:
            # Without `wait`, Discord also acknowledges a message that it has not saved.
            return url.update_query(wait="true"), {
                "content": f"peerdisco: {describe_report(report, quote_as_code)}",
                "allowed_mentions": {"parse": []},
                "flags": _DISCORD_SUPPRESS_EMBEDS,
            }
        case Format.HEALTHCHECKS:
            path = url.raw_path.rstrip("/") + _choose_signal(state, report)
            url = url.with_path(path, encoded=True).with_query(url.query)
    return url, build_notification(report, cluster)


def _build_card(text: str) -> object:
    """Return a message with an Adaptive Card. Unlike a TextBlock, a TextRun has no Markdown."""
    block = {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text}]}
    card = {"$schema": _CARD_SCHEMA, "type": "AdaptiveCard", "version": "1.2", "body": [block]}
    attachment = {
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": None,
        "content": card,
    }
    return {"type": "message", "attachments": [attachment]}


def _choose_signal(state: State, report: Report) -> str:
    """Return the suffix of a watchdog's URL. A request without a suffix means that all is well."""
    if report.event not in _NO_FAILURES:
        return "/fail"
    is_good_night = report.event == Event.SUCCEEDED and not report.is_backfill
    # The success of one schedule must not hide another problem.
    return "" if is_good_night and not state.has_problem else "/log"
