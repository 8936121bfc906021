"""Each service receives what it requires, and treats the users' text as text."""

import asyncio
from functools import partial

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from peerdisco.node.notifications.core import DETAIL_BYTES_MAX, Cursor, State, Webhook
from peerdisco.node.notifications.formats import build_request
from peerdisco.node.notifications.outbox import Report
from peerdisco.node.notifications.posting import NotDelivered, parse_url, post
from peerdisco_common.rest.webhook import Event
from tests.peerdisco.node.notifications.chat_services import SERVICES

pytestmark = pytest.mark.ci

MARKUP = "` @everyone <users/all> <at>all</at>\n[link](http://a.invalid) **bold**"
FAILURE = Report(Event.FAILED, "load", "load@1", MARKUP.ljust(DETAIL_BYTES_MAX, "&"))


def request(service, report=FAILURE, **fields):
    state = State(Webhook("URL", True, 0, "", service), **fields)
    return build_request(URL("http://127.0.0.1/hook?key=1"), state, report, "cluster")


def deliver(service, format_name, reports):
    """Post reports to a mock of a service, and return what its channel shows."""
    shown = []
    state = State(Webhook("URL", True, 0, "", format_name))

    async def handle(request):
        assert request.content_type == "application/json"
        assert request.query["key"] == "a/b="
        status, message = service(await request.json(), request.query)
        shown.extend([message] if message else [])
        return web.Response(status=status)

    async def send():
        async with RawTestServer(handle, host="127.0.0.1") as server:
            url = parse_url(f"http://127.0.0.1:{server.port}/hook?key=a%2Fb%3D")
            for report in reports:
                await post(*build_request(url, state, report, "cluster"), lambda _: None, 60)

    asyncio.run(send())
    return shown


@pytest.mark.parametrize("filler", ["&", "\\", "\x1b"])
@pytest.mark.parametrize("name", SERVICES)
def test_the_longest_message_of_every_event_appears_as_text(name, filler):
    detail = MARKUP.ljust(DETAIL_BYTES_MAX, filler)
    reports = [Report(event, "s" * 255, "r" * 255, detail) for event in Event]
    shown = deliver(SERVICES[name], name, reports)
    assert len(shown) == len(reports)
    assert all("**bold**" in message.text and not message.effects for message in shown)


def test_the_default_format_reaches_none_of_these_services():
    assert deliver(SERVICES["teams"], "json", [FAILURE]) == []
    for name in ("google-chat", "discord"):
        with pytest.raises(NotDelivered, match="HTTP 400"):
            deliver(SERVICES[name], "json", [FAILURE])


@pytest.mark.parametrize("name", ["google-chat", "discord"])
def test_unquoted_text_would_take_effect(name, monkeypatch):
    monkeypatch.setattr("peerdisco.node.notifications.formats.quote_as_code", str)
    assert deliver(SERVICES[name], name, [FAILURE])[0].effects


def test_a_message_that_discord_fails_to_save_is_not_delivered():
    with pytest.raises(NotDelivered, match="HTTP 500"):
        deliver(partial(SERVICES["discord"], can_save=False), "discord", [FAILURE])


def test_a_watchdog_counts_only_a_regular_success_without_other_problems():
    def path(report, **fields):
        return request("healthchecks", report, **fields)[0].path

    assert [event for event in Event if path(Report(event)) == "/hook"] == [Event.SUCCEEDED]
    assert {path(Report(event)) for event in (Event.FAILED, Event.HELD, "new")} == {"/hook/fail"}
    assert path(Report(Event.SUCCEEDED, is_backfill=True)) == "/hook/log"
    assert path(Report(Event.SUCCEEDED), cursors={"other": Cursor(is_troubled=True)}) == "/hook/log"
