"""Each service receives what it requires, and treats the users' text as text."""

import re

import pytest
from yarl import URL

from peerdisco.node.notifications.core import DETAIL_BYTES_MAX, Cursor, State, Webhook
from peerdisco.node.notifications.formats import build_request
from peerdisco.node.notifications.outbox import Report
from peerdisco_common.rest.webhook import Event

pytestmark = pytest.mark.quick

MARKUP = "` @everyone <users/all> <at>all</at>\n[link](http://a.invalid) **bold**"
FAILURE = Report(Event.FAILED, "load", "load@1", MARKUP.ljust(DETAIL_BYTES_MAX, "&"))


def request(service, report=FAILURE, **fields):
    state = State(Webhook("URL", True, 0, "", service), **fields)
    return build_request(URL("http://127.0.0.1/hook?key=1"), state, report, "cluster")


def outside_code(text):
    return re.sub("`[^`\n]*`", "", text)


def test_teams_receives_a_card_without_markdown():
    _, body = request("teams")
    (attachment,) = body["attachments"]
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    assert (body["type"], attachment["content"]["type"]) == ("message", "AdaptiveCard")
    (block,) = attachment["content"]["body"]
    (run,) = block["inlines"]
    assert (run["type"], MARKUP in run["text"]) == ("TextRun", True)


def test_google_chat_receives_no_unknown_field_and_no_mention():
    _, body = request("google-chat")
    assert list(body) == ["text"]
    assert "<" not in body["text"]
    assert "bold" in body["text"]
    assert "bold" not in outside_code(body["text"])


def test_discord_receives_short_content_that_mentions_nobody():
    url, body = request("discord")
    assert dict(url.query) == {"key": "1", "wait": "true"}
    assert DETAIL_BYTES_MAX < len(body["content"]) <= 2000
    assert body["allowed_mentions"] == {"parse": []}
    assert "link" not in outside_code(body["content"])


def test_a_watchdog_counts_only_a_regular_success_without_other_problems():
    def path(report, **fields):
        return request("healthchecks", report, **fields)[0].path

    assert [event for event in Event if path(Report(event)) == "/hook"] == [Event.SUCCEEDED]
    assert {path(Report(event)) for event in (Event.FAILED, Event.HELD, "new")} == {"/hook/fail"}
    assert path(Report(Event.SUCCEEDED, is_backfill=True)) == "/hook/log"
    assert path(Report(Event.SUCCEEDED), cursors={"other": Cursor(is_troubled=True)}) == "/hook/log"
