"""The page that lists all retained versions of a tag."""

from contextlib import suppress

from aiohttp import web

from peerdisco_common.rest.errors import NotFound
from peerdisco_webui.http.wire import query_int, tag_name
from peerdisco_webui.pages.frame import Page
from peerdisco_webui.ports import Tags

VERSIONS_PER_PAGE = 100
VERSION_MAX = 1 << 53


async def history_page(tags: Tags, request: web.Request) -> Page:
    """Show a tag's versions, newest first. `before` in the query selects older versions only."""
    name = tag_name(request)
    before = query_int(request, "before", 0, most=VERSION_MAX)
    latest = await tags.history(name)
    events = () if before else latest.events
    older_than = before or latest.next
    if older_than:
        events += (await tags.history(name, before=older_than)).events
    is_protected = False
    with suppress(NotFound):
        is_protected = (await tags.tag(name, stale_ok=True, brief=True)).write_protected
    shown = events[:VERSIONS_PER_PAGE]
    return Page(
        "tag_history.html",
        name=name,
        events=shown,
        newest=latest.events[0].version,
        is_protected=is_protected,
        before=before,
        older=shown[-1].version if len(events) > len(shown) else 0,
    ).mark_clock_free(when=True)
