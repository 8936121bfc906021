"""The web UI's pages for browsing tags, listing deleted tags, and showing one tag's files."""

import asyncio
import re
from contextlib import suppress
from functools import partial

import msgspec
from aiohttp import web
from msgspec.structs import replace

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import ApiError, BadRequest, NotFound, TagTokenNeeded
from peerdisco_common.rest.exports import (
    FileKind,
    FilePage,
    FileView,
    Preview,
    PreviewKind,
    TagCopies,
)
from peerdisco_common.rest.messages import TagEvent, TagHistory, TagView
from peerdisco_common.rest.space import TreeOrder, TreePage, TreeRow
from peerdisco_common.urls import RESULTS_TAG, RUN_TAG, SCHEDULE_TAG, lists_code
from peerdisco_webui import tag_levels
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import may_write
from peerdisco_webui.http.wire import query_flag, query_int, tag_name
from peerdisco_webui.pages.frame import REFRESH_HEADER, Frame, Page
from peerdisco_webui.pages.tag_history import history_page
from peerdisco_webui.ports import Views
from peerdisco_webui.readings import Reading, Readings
from peerdisco_webui.tag_levels import ROWS, Names

FILES_PER_PAGE = 50
FIRST_MAX = 1 << 53
WAIT_S = 0.1
"""How long a newly opened page waits for a count or a preview. Refreshes do not wait."""
POLLED_FRESH_FACTOR = 15
"""Automatic refreshes reuse a count of tags this many times longer than a new page load does.

Open browser tabs then keep the node busy with counting for 1/300 of the time.
"""
QUICK_COUNT_TAGS = 500
"""If a page covers at most this many tags, they are counted again as soon as one changes."""
NEW_ROWS_MAX = 10
MERGED_S = 60.0
"""Appends to a tag by the same user within this time are shown as one change."""
PREVIEWS_MAX = COUNTS_MAX = 16
RECOUNT_S = 30.0
"""How often an open page counts a tag's replicas."""
RECOUNT_SOON_S = 5.0
"""How often an open page counts a tag's replicas while some of them are missing."""
_PREFIX = re.compile(r"[A-Za-z0-9_@:\-]{0,511}")


class _Tag(msgspec.Struct, frozen=True):
    """The data that the page of a tag shows. For a deleted tag, only `history` is set."""

    history: TagHistory | None
    tag: TagView | None = None
    files: FilePage | None = None


class DataPages:
    """The request handlers for the pages that show tags."""

    def __init__(self, frame: Frame, views: Views, readings: Readings) -> None:
        self._frame = frame
        self._views = views
        self._readings = readings
        self._previews: BoundedDict[tuple[str, str, float], Preview] = BoundedDict(PREVIEWS_MAX)
        self._counts: BoundedDict[str, Reading[TagCopies]] = BoundedDict(COUNTS_MAX)

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/data", self.data),
            self._frame.route("/data/{name}", self.tag),
            self._frame.route("/data/{name}/history", partial(history_page, self._views.tags)),
        )

    async def data(self, request: web.Request) -> Page:
        """Show the tags and folders below the query's `prefix`, or the deleted tags there."""
        prefix = request.query.get("prefix", "").strip()
        after = request.query.get("after", "")
        is_polled = REFRESH_HEADER in request.headers
        page = partial(Page, prefix=prefix, after=after, trail=tag_levels.build_breadcrumbs(prefix))
        if not (_PREFIX.fullmatch(prefix) and _PREFIX.fullmatch(after)):
            raise BadRequest("invalid tag prefix: names consist of A-Z a-z 0-9 _ - @ :")
        if query_flag(request, "deleted"):
            read = partial(self._views.tags.list, prefix, after=after, limit=ROWS, deleted=True)
            deleted_tags = await self._readings.get(
                ("deleted", prefix, after), read, is_polled=is_polled
            )
            return page("deleted.html", found=deleted_tags)
        listing, tree = await asyncio.gather(
            self._readings.get(
                ("level", prefix, after),
                partial(tag_levels.list_level, self._views.tags, prefix, after),
                is_polled=is_polled,
            ),
            self._load_sizes(prefix, after, is_polled=is_polled),
        )
        names = listing.value or Names()
        age_s = asyncio.get_running_loop().time() - listing.began
        exists = tag_levels.merge_changes(tree, names, age_s, after)
        rows, next_after = tag_levels.page_by_name(tree, exists, after, names.end)
        next_query: dict[str, object] = {"after": next_after} if next_after else {}
        is_by_size = request.query.get("sort") == TreeOrder.SIZE and tree.age_s is not None
        first = query_int(request, "first", 0, most=FIRST_MAX)
        if is_by_size:
            rows, next_query = await self._list_by_size(tree, rows, exists, first)
        single_tags = names.only
        # Tags that list a job's code are hidden from read-only sessions.
        if not may_write(request):
            rows = [row for row in rows if row.is_folder or not lists_code(row.name)]
            single_tags = {row: tag for row, tag in single_tags.items() if not lists_code(tag)}
        return page(
            "data.html",
            tree=tree,
            rows=rows,
            only=single_tags,
            largest=max((row.bytes for row in rows), default=0),
            onward=next_query,
            is_by_size=is_by_size,
            is_first=not (first or after),
            listed=listing,
        )

    async def _load_sizes(self, prefix: str, after: str, *, is_polled: bool) -> TreePage:
        """Return the tags and folders below a prefix with their sizes, from the latest count."""
        read = partial(
            self._views.space.tree, prefix, sort=TreeOrder.NAME, after=after, limit=2 * ROWS
        )
        try:
            if is_polled:
                return await read(wait_s=0.0, fresh_factor=POLLED_FRESH_FACTOR)
            tree = await read(wait_s=WAIT_S)
            if tree.changed and tree.age_s is not None and tree.tags <= QUICK_COUNT_TAGS:
                return await read(wait_s=WAIT_S, refresh=True)
        except ApiError as error:
            return TreePage(prefix=prefix, problem=error.detail)
        return tree

    async def _list_by_size(
        self, tree: TreePage, rows_by_name: list[TreeRow], exists: dict[str, bool], first: int
    ) -> tuple[list[TreeRow], dict[str, object]]:
        """Return a page of rows, largest first, and the query parameters for the next page.

        New rows that have not been counted yet are put at the top of the first page.
        """
        tree_by_size = await self._views.space.tree(
            tree.prefix, first=first, limit=ROWS, wait_s=0.0, fresh_factor=POLLED_FRESH_FACTOR
        )
        rows = [row for row in tree_by_size.rows if exists.get(row.name, True)]
        changed = (
            tag_levels.row_name(tree.prefix, change.name) for change in reversed(tree.changed)
        )
        names = dict.fromkeys((*changed, *(row.name for row in rows_by_name if row.bytes < 0)))
        counted = {row.name for row in (*rows, *tree.rows)}
        new = [name for name in names if exists.get(name) and name not in counted and not first]
        rows[:0] = [tag_levels.make_uncounted_row(tree.prefix, name) for name in new[:NEW_ROWS_MAX]]
        if tree_by_size.next < 0:
            return rows, {}
        return rows, {"sort": "size", "first": tree_by_size.next}

    async def tag(self, request: web.Request) -> Page:
        """Show a tag's files from index `first`, a preview of one `file`, and its history."""
        name = tag_name(request)
        first = query_int(request, "first", 0, most=FIRST_MAX)
        is_polled = REFRESH_HEADER in request.headers
        reading = await self._readings.get(
            ("tag", name, first),
            partial(self._read_tag, name, first),
            is_polled=is_polled,
            wait_s=None,
        )
        data = reading.value
        if data is None:
            assert reading.error is not None
            if isinstance(reading.error, TagTokenNeeded):
                raise TagTokenNeeded(
                    f"The tag {name} has a read token, which the web UI cannot send. Read it in "
                    f"a terminal: DDFS_READ_TOKEN=... peerdisco ddfs pull {name} FOLDER"
                )
            raise reading.error.with_traceback(None)
        events = _merge_appends(data.history)
        page = partial(
            Page, "tag.html", name=name, trail=tag_levels.build_breadcrumbs(name), events=events
        )
        if data.tag is None or data.files is None:
            return page(tag=None)
        shown = _choose_previewed_file(data.files, request.query.get("file", ""))
        wait_s = 0.0 if is_polled else WAIT_S
        has_preview = shown is not None or (data.files.is_whole and data.files.total)
        copies, size, preview = await asyncio.gather(
            self._count_copies(name, is_polled=is_polled),
            self._compute_size(name, data.files, is_polled=is_polled),
            self._load_preview(data.tag, shown, wait_s) if has_preview else asyncio.sleep(0),
        )
        return page(
            tag=data.tag,
            files=data.files,
            first=first,
            per_page=FILES_PER_PAGE,
            bytes=size,
            copies=copies.value,
            is_counting=copies.error is None,
            job=_find_owning_job(name),
            writer=_find_writing_job(name, events),
            shown=shown,
            preview=preview,
        ).mark_clock_free(when=True)

    async def _read_tag(self, name: str, first: int) -> _Tag:
        """Read a tag, its history and one page of its files, starting at index `first`."""
        tags = self._views.tags
        history = None
        try:
            tag = await tags.tag(name, stale_ok=True, brief=True)
        except NotFound:
            return _Tag(await tags.history(name))
        if not tag.stale:
            with suppress(ApiError):
                history = await tags.history(name)
        files = await self._views.exports.files(name, first=first, limit=FILES_PER_PAGE)
        return _Tag(history, tag, files)

    async def _count_copies(self, name: str, *, is_polled: bool) -> Reading[TagCopies]:
        """Count the replicas of a tag's blobs.

        This asks many nodes, so refreshes reuse the count.
        """
        count = self._counts.use(name) or Reading()
        is_settled = count.value and count.value.blobs and not count.value.lacking
        due = count.began + (RECOUNT_S if is_settled else RECOUNT_SOON_S)
        now = asyncio.get_running_loop().time()
        if is_polled and now < due:
            return count
        read = partial(self._views.exports.copies, name)
        count = await self._readings.get(("copies", name), read, is_polled=is_polled, wait_s=WAIT_S)
        if not is_polled and count.began < now - RECOUNT_S:
            count = Reading()  # discard the outdated count of an earlier visit
        self._counts.put(name, count)
        return count

    async def _load_preview(self, tag: TagView, file: FileView | None, wait_s: float) -> Preview:
        """Return the preview of a file, or of the whole tag if `file` is None.

        Completed previews are cached, to avoid reading the tag again.
        """
        file_id = file.id if file else ""
        # A file never changes, but the preview of a whole tag is outdated once the tag changes.
        key = (tag.name, file_id, 0.0 if file else tag.modified)
        if (preview := self._previews.use(key)) is not None:
            return preview
        if tag.stale:
            return Preview(kind=PreviewKind.NONE, message="too few replicas of the tag respond")
        try:
            preview = await self._views.exports.file_preview(tag.name, file_id, wait_s=wait_s)
        except ApiError as error:
            return Preview(kind=PreviewKind.NONE, message=error.detail)
        if preview.kind not in (PreviewKind.PENDING, PreviewKind.NONE):
            self._previews.put(key, preview)
        return preview

    async def _compute_size(self, name: str, page: FilePage, *, is_polled: bool) -> int:
        """Return the total size of a tag's files in bytes, or -1 if it is not known yet."""
        sizes = {file.url: file.stored_bytes for file in page.files if file.kind != FileKind.LINK}
        if len(page.files) == page.total and -1 not in sizes.values():
            return sum(sizes.values())
        tree = await self._load_sizes(name, "", is_polled=is_polled)
        return next((row.bytes for row in tree.rows if row.name == name), -1)


def _find_owning_job(tag: str) -> str:
    """Return the name of the job that owns a tag, so that purging the job deletes the tag.

    Returns "" for any other tag, such as a tag of saved results.
    """
    if tag.startswith(RUN_TAG):
        return tag.removeprefix(RUN_TAG).partition(":")[2]
    return tag.split(":", 2)[2] if lists_code(tag) and not tag.startswith(SCHEDULE_TAG) else ""


def _find_writing_job(tag: str, events: list[TagEvent]) -> str:
    """Return the name of the job that last wrote to a tag, or "" if none is known."""
    if tag.startswith(RESULTS_TAG):
        return tag.removeprefix(RESULTS_TAG)
    return next(
        (event.job for event in events if event.what in ("append", "replace", "revert")), ""
    )


def _merge_appends(history: TagHistory | None) -> list[TagEvent]:
    """List a tag's changes, newest first, combining appends that happened close together.

    Consecutive appends by the same user within a minute become one row.
    """
    if history is None:
        return []
    merged: list[TagEvent] = []
    for event in history.events:
        last = merged[-1] if merged else None
        is_same_appender = last and (last.what, event.what, last.by) == (
            "append",
            "append",
            event.by,
        )
        # Each job keeps its own row, so that its append can be undone.
        involves_job = event.job or (last and last.job and event.entries)
        if last and is_same_appender and not involves_job and last.at - event.at < MERGED_S:
            merged[-1] = replace(last, entries=last.entries + event.entries)
        else:
            merged.append(event)
    return merged


def _choose_previewed_file(page: FilePage, wanted: str) -> FileView | None:
    """Return the file to preview, or None to preview the whole tag.

    This is the file whose ID is `wanted`. If there is none, it is the newest file, unless the tag
    is a table or can be previewed as a whole.
    """
    files = [file for file in page.files if file.kind is not FileKind.LINK]
    shows_all = page.is_table or (page.is_whole and page.total > 1)
    default = None if shows_all else next(iter(files), None)
    return next((file for file in files if file.id == wanted), default)
