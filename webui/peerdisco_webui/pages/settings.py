"""The settings page, with the cluster's tokens and job retention, and this node's options."""

import asyncio
from collections.abc import Awaitable
from functools import cached_property

from aiohttp import web

from peerdisco_common.rest.errors import ApiError
from peerdisco_common.rest.settings import SettingView
from peerdisco_common.rest.tokens import TokenPage
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.pages.frame import REFRESH_HEADER, Frame, Page, access_of
from peerdisco_webui.ports import Views

WAIT_S = 1.0
TOKENS_MAX = 100


class SettingsPages:
    """The handlers of the settings page."""

    def __init__(self, frame: Frame, views: Views) -> None:
        self._frame = frame
        self._views = views

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/settings", self.settings),
            self._frame.route("/settings/retention", self.retention, Access.ADMIN),
        )

    async def settings(self, request: web.Request) -> Page:
        """Show the settings page, with the options that match every word of the search `q`.

        Options that differ from their defaults are listed first.
        """
        tokens, retention = await asyncio.gather(
            self._load_tokens(request), _await_briefly(self._views.space.retention())
        )
        words = request.query.get("q", "").lower().split()
        # Refreshes skip the options, which never change and are most of the page.
        options = () if REFRESH_HEADER in request.headers else self._options
        matching = [
            option
            for option in options
            if all(word in _build_search_text(option) for word in words)
        ]
        unchanged = [option for option in matching if option.origin == "default"]
        return Page(
            "settings.html",
            tokens=tokens,
            tokens_max=TOKENS_MAX,
            retention=retention,
            changed=[option for option in matching if option.origin != "default"],
            unchanged=[option for option in unchanged if not option.name.startswith("set.")],
            internal=[option for option in unchanged if option.name.startswith("set.")],
        )

    async def retention(self, _request: web.Request) -> Page:
        """Show the form for changing how long finished jobs are kept."""
        return Page("retention.html", retention=await self._views.space.retention())

    async def _load_tokens(self, request: web.Request) -> TokenPage | None:
        if access_of(request) < Access.ADMIN:
            return None
        return await _await_briefly(self._views.tokens.tokens())

    @cached_property
    def _options(self) -> tuple[SettingView, ...]:
        return self._views.settings.list().settings


async def _await_briefly[T](response: Awaitable[T]) -> T | None:
    """Await a response for up to WAIT_S. Return None if it fails or takes longer."""
    try:
        async with asyncio.timeout(WAIT_S):
            return await response
    except ApiError, OSError:
        return None


def _build_search_text(option: SettingView) -> str:
    """Return the text that a search for options is matched against."""
    flag = option.name.replace("set.", "set ", 1)
    return f"--{flag} {option.value} {option.origin} {option.meaning}".lower()
