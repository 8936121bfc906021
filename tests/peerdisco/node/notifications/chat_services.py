"""Mocks of chat services, written from their documentation. No real service was tried.

Each mock receives a JSON body and the URL's query. It returns an HTTP status, and the message that
appears in the channel, if any.
"""

import json
import re
from typing import NamedTuple

TEAMS_BYTES_MAX = 28_000
CHAT_BYTES_MAX = 32_000
CHAT_FIELDS = {"text", "cards", "cardsV2", "thread", "fallbackText"}
DISCORD_CHARACTERS_MAX = 2000


class Shown(NamedTuple):
    text: str
    effects: list[str]
    """The mentions, links and emphasis that the service has acted on."""


def find_markup(text):
    return re.findall(r"\*[^*]+\*|https?://\S+", text)


def outside_code(text):
    return re.sub("`[^`\n]*`", "", text)


def teams(body, _query):
    """A workflow accepts any request, and only later fails unless it finds an Adaptive Card."""
    attachment = (body.get("attachments") or [{}])[0]
    card = attachment.get("content", {})
    kinds = body.get("type"), attachment.get("contentType"), card.get("type")
    if kinds != ("message", "application/vnd.microsoft.card.adaptive", "AdaptiveCard"):
        return 202, None
    if "version" not in card or len(json.dumps(body)) > TEAMS_BYTES_MAX:
        return 202, None
    text, effects = "", []
    for block in card.get("body", ()):
        if block["type"] == "TextBlock":
            text += block["text"]
            effects += find_markup(block["text"])
        elif block["type"] == "RichTextBlock" and card["version"] >= "1.2":
            text += "".join(run["text"] for run in block["inlines"] if run["type"] == "TextRun")
    return 202, Shown(text, effects) if text else None


def google_chat(body, _query):
    """An unknown field is an error. Mentions and links are written in angle brackets."""
    text = body.get("text")
    if not text or body.keys() - CHAT_FIELDS or len(json.dumps(body)) > CHAT_BYTES_MAX:
        return 400, None
    brackets = re.findall("<(?:users/|http)[^>]+>", text)
    return 200, Shown(text, brackets + find_markup(outside_code(text)))


def discord(body, query, *, can_save=True):
    """Unknown fields are ignored. Only a caller that waits learns that saving has failed."""
    text = body.get("content", "")
    if not 0 < len(text) <= DISCORD_CHARACTERS_MAX:
        return 400, None
    waits = query.get("wait") == "true"
    if not can_save:
        return 500 if waits else 204, None
    may_mention = "allowed_mentions" not in body or body["allowed_mentions"].get("parse")
    mentions = re.findall(r"@everyone|<@&?\d+>", text) if may_mention else []
    return 200 if waits else 204, Shown(text, mentions + find_markup(outside_code(text)))


SERVICES = {"teams": teams, "google-chat": google_chat, "discord": discord}
