"""The routes for previews and downloads of a job's results and of a tag's files.

This module determines which data a request refers to, and checks that the caller may read it.
`exporting.py` then reads and converts the data.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple

from aiohttp import hdrs, web
from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.node.api.exporting import MEDIA_TYPES, ExportInput, ExportRunner
from peerdisco.node.api.jobs.jobs import WAIT_S_MAX, JobsApi, translate_job_errors
from peerdisco.node.api.masking import Mask, mask_credentials
from peerdisco.node.api.redaction import SHELL_FUNCTION, has_private_results
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.tags import ENTRY_BYTES, TagsApi
from peerdisco.node.coordination import Coordination
from peerdisco.node.coordination.state.messages import DoneRequest
from peerdisco.node.coordination.state.status_messages import DoneBatch
from peerdisco.spec.messages.export_messages import (
    IMAGE_BYTES_MAX,
    IMAGE_HEAD_BYTES,
    Export,
    image_type,
)
from peerdisco.spec.reports.safe_texts import redact_error
from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.writing.written_output import COMMIT, EXTENSIONS, FORMATS, is_part
from peerdisco_common.background import each
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest import errors
from peerdisco_common.rest.exports import (
    FileKind,
    FilePage,
    FileView,
    Preview,
    PreviewKind,
    TagCopies,
)
from peerdisco_common.rest.file_names import (
    StoredFile,
    as_uploaded,
    file_id,
    is_file,
    printable_name,
    readable,
    safe_name,
    stored_files,
)
from peerdisco_common.rest.jobs import JobState, JobView
from peerdisco_common.urls import BLOB, blob_id, split_token
from peerdisco_webui.http.parameters import (
    BLOB_READ,
    FIRST,
    TAG_TOKEN,
    Query,
    choice,
    long_poll,
    page_limit,
)
from peerdisco_webui.http.routes import BYTES, Operation
from peerdisco_webui.http.security import Access, may_write, refuse_read_only
from peerdisco_webui.http.wire import (
    ANONYMOUS,
    Caller,
    caller_of,
    json_response,
    offload,
    query_int,
    query_seconds,
    tag_name,
)

FILES_DEFAULT = 100
FILES_MAX = 1000
LISTINGS_CACHED_MAX = 8
SIZES_CACHED_MAX = 20_000
SIZE_LOOKUPS_MAX = 200
"""How many blob sizes one request for a page of files looks up. Later requests add more sizes."""
COUNTED_BLOBS_MAX = 100

_PREVIEW = {200: Preview, 202: Preview}
_PREVIEW_WAIT = long_poll("the preview", WAIT_S_MAX, WAIT_S_MAX)
_FORMATS = tuple(media_type.partition(";")[0] for media_type in MEDIA_TYPES.values())
_CONVERSION = (
    choice("format", "The format to convert to. The default for records is `csv`.", FORMATS),
    Query("columns", "The column names, separated by commas."),
)


class _Listing(NamedTuple):
    """The files in one version of a tag.

    Attributes:
        ids: The file IDs, in the order of the tag's entries.
        files: The files by ID.
        newest: Maps each file name to the ID of the newest file with that name.
        whole: An ID for the content of all files together, or "" if they do not form a single text
            or table.
        blobs: The newest blobs. Up to `COUNTED_BLOBS_MAX` + 1 are kept, where the extra blob shows
            that more exist.
        is_table: Whether the files are the Parquet parts of one table.
    """

    ids: Sequence[str]
    files: dict[str, StoredFile]
    newest: dict[str, str]
    whole: str
    blobs: Sequence[str]
    attributes: Mapping[str, str]
    is_table: bool


class ExportsApi:
    """Serves previews and downloads of job results and tags, and lists the files of tags."""

    def __init__(
        self,
        runner: ExportRunner,
        jobs: JobsApi,
        coordination: Coordination,
        tags: TagsApi,
        blobs: BlobsApi,
    ) -> None:
        self.runner = runner
        self._jobs = jobs
        self._coordination = coordination
        self._tags = tags
        self._blobs = blobs
        self._listings: BoundedDict[tuple[str, int, float], _Listing] = BoundedDict(
            LISTINGS_CACHED_MAX
        )
        self._sizes: BoundedDict[str, int] = BoundedDict(SIZES_CACHED_MAX)

    @Operation(
        "preview_results",
        "GET /api/v1/jobs/{name}/results/preview",
        Access.READ,
        parameters=(_PREVIEW_WAIT,),
        returns=_PREVIEW,
        errors=(409,),
    )
    async def _handle_preview_results(self, request: web.Request) -> web.Response:
        """Preview the first rows of a job's results.

        The status is 202 if the preview is not ready within `wait_s` seconds.
        """
        job = await self._jobs.status(request.match_info["name"])
        return _build_preview_response(
            await self.results_preview(
                job, wait_s=_parse_wait_s(request), is_read_only=not may_write(request)
            )
        )

    @Operation(
        "download_results",
        "GET /api/v1/jobs/{name}/results/download",
        Access.READ,
        parameters=_CONVERSION,
        returns=_FORMATS,
        errors=(409, 422),
    )
    async def _handle_download_results(self, request: web.Request) -> web.StreamResponse:
        """Download all records of a job's results as one file."""
        job = await self._jobs.status(request.match_info["name"])
        _check_ready(job)
        found = await self._find_results(job, is_read_only=not may_write(request))
        export_input = found._replace(recomputes=may_write(request))
        return await self.runner.download(request, _apply_format(request, export_input))

    @Operation(
        "download_safe_batch",
        "GET /api/v1/jobs/{name}/batches/{first}",
        Access.READ,
        returns=BYTES,
        errors=(409, 422),
    )
    async def _handle_download_batch(self, request: web.Request) -> web.StreamResponse:
        """Download the results of a batch of calls, without the messages of their exceptions.

        A read-only token cannot download the blob of a batch in which a call has failed.
        """
        job = await self._jobs.status(request.match_info["name"])
        if job.function == SHELL_FUNCTION:
            refuse_read_only(request)
        with translate_job_errors():
            urls = {str(batch.first): batch.url for batch in await self._list_batches(job.name)}
        if not (url := urls.get(request.match_info["first"])):
            raise errors.NotFound(f"job {job.name} has no batch that begins with this item")
        what = f"a batch of job {job.name}"
        batch = ExportInput(what, Export(1, is_batch=True), [url], name="batch", stem="batch")
        return await self.runner.download(request, batch)

    @Operation(
        "list_files",
        "GET /api/v1/tags/{name}/files",
        Access.READ,
        parameters=(FIRST, page_limit(FILES_DEFAULT, FILES_MAX), TAG_TOKEN),
        returns=FilePage,
    )
    async def _handle_list_files(self, request: web.Request) -> web.Response:
        """List a tag's files, showing a chunked file once."""
        return json_response(
            await self.files(
                tag_name(request),
                first=query_int(request, "first", 0, most=1 << 53),
                limit=query_int(request, "limit", FILES_DEFAULT, least=1, most=FILES_MAX),
                caller=caller_of(request),
            )
        )

    @Operation(
        "count_copies",
        "GET /api/v1/tags/{name}/copies",
        Access.READ,
        parameters=(TAG_TOKEN,),
        returns=TagCopies,
    )
    async def _handle_copies(self, request: web.Request) -> web.Response:
        """Compare the reachable and the desired replicas of a tag's newest 100 blobs."""
        return json_response(await self.copies(tag_name(request), caller=caller_of(request)))

    @Operation(
        "preview_tag",
        "GET /api/v1/tags/{name}/preview",
        Access.READ,
        parameters=(_PREVIEW_WAIT, TAG_TOKEN),
        returns=_PREVIEW,
        errors=(409,),
        summary="Preview a whole tag.",
    )
    @Operation(
        "preview_file",
        "GET /api/v1/tags/{name}/files/{file}/preview",
        Access.READ,
        parameters=(_PREVIEW_WAIT, TAG_TOKEN),
        returns=_PREVIEW,
        errors=(409,),
    )
    async def _handle_preview_file(self, request: web.Request) -> web.Response:
        """Preview a file.

        The status is 202 if the preview is not ready within `wait_s` seconds.
        """
        return _build_preview_response(
            await self.file_preview(
                tag_name(request),
                request.match_info.get("file", ""),
                wait_s=_parse_wait_s(request),
                caller=caller_of(request),
            )
        )

    @Operation(
        "download_tag",
        "GET /api/v1/tags/{name}/download",
        Access.READ,
        parameters=(*_CONVERSION, TAG_TOKEN),
        returns={200: _FORMATS, 307: None},
        errors=(409, 422),
        summary="Download a whole tag.",
    )
    @Operation(
        "download_file",
        "GET /api/v1/tags/{name}/files/{file}",
        Access.READ,
        parameters=(*_CONVERSION, TAG_TOKEN, *BLOB_READ),
        returns={200: _FORMATS, 206: BYTES, 304: None, 307: None},
        errors=(409, 412, 416, 422),
    )
    async def _handle_download_file(self, request: web.Request) -> web.StreamResponse:
        """Download a file.

        Clients must follow redirects. A file that is stored whole and is not converted is served
        under its ID, and supports ranges and conditions like a blob.
        """
        tag = tag_name(request)
        requested = request.match_info.get("file", "")
        content_id, files = await self._select_files(tag, requested, caller_of(request))
        build_input = _build_files_input if requested else _build_tag_input
        export_input = await offload(len(files) * ENTRY_BYTES, build_input, tag, files)
        export_input = _apply_format(request, export_input)
        if (
            export_input.export.is_converted
            or len(files) != 1
            or _classify(files[0]) is not FileKind.FILE
        ):
            return await self.runner.download(request, export_input)
        # A single unconverted file is one blob, which needs no exporter process.
        if requested != content_id:
            return _redirect(f"/api/v1/tags/{tag}/files/{content_id}")
        return await self._blobs.send(request, _list_blobs(files[0])[0], export_input.name)

    @Operation(
        "get_image",
        "GET /api/v1/tags/{name}/files/{file}/image",
        Access.READ,
        parameters=(TAG_TOKEN, *BLOB_READ),
        returns={200: "image/*", 206: "image/*", 304: None, 307: None},
        errors=(409, 412, 416, 422),
    )
    async def _handle_image(self, request: web.Request) -> web.StreamResponse:
        """Serve a PNG, JPEG, GIF or WebP file for display in a browser.

        The format is identified by the file's first bytes. No other route lets a browser display
        stored content inline.
        """
        tag = tag_name(request)
        content_id, [file] = await self._select_files(
            tag, request.match_info["file"], caller_of(request)
        )
        if content_id != request.match_info["file"]:
            return _redirect(f"/api/v1/tags/{tag}/files/{content_id}/image")
        blob = await self._blobs.stat(_list_blobs(file)[0])
        head = b""
        if 0 < blob.size <= IMAGE_BYTES_MAX:
            head = await self._blobs.read_start(blob.id, min(blob.size, IMAGE_HEAD_BYTES))
        media_type = image_type(head)
        if not media_type:
            raise errors.NotConvertible(
                f"only PNG, JPEG, GIF and WebP of at most {IMAGE_BYTES_MAX >> 20} MiB are shown: "
                "download this file"
            )
        return await self._blobs.send(request, blob.id, file.content_name, shown_as=media_type)

    async def results_preview(
        self, job: JobView, *, wait_s: float = 0.0, is_read_only: bool = False
    ) -> Preview:
        """Return a preview of the first rows of a job's results.

        Results that have been lost are not recomputed.

        Raises Conflict unless the job has succeeded.
        """
        _check_ready(job)
        # A result never changes, but a temporary result may be replaced by one with another URL.
        urls = "".join(replicas[0] for replicas in job.results if replicas)
        key = blake2b(f"{job.name} {job.submitted_at} {is_read_only} {urls}".encode()).hexdigest()
        find_input = partial(self._find_results, job, is_read_only=is_read_only)
        return await self.runner.preview(key, find_input, wait_s)

    async def file_preview(
        self, tag: str, file: str = "", *, wait_s: float = 0.0, caller: Caller = ANONYMOUS
    ) -> Preview:
        """Return a preview of the file with this ID or name, or of the whole tag if `file` is "".

        Raises Conflict if the whole tag is requested but does not form a single text or table.
        """
        content_id, files = await self._select_files(tag, file, caller)

        async def find_input() -> ExportInput:
            build_input = _build_files_input if file else _build_tag_input
            return await offload(len(files) * ENTRY_BYTES, build_input, tag, files)

        return await self.runner.preview(f"{tag} {content_id} {bool(file)}", find_input, wait_s)

    async def files(
        self, tag: str, *, first: int = 0, limit: int = FILES_DEFAULT, caller: Caller = ANONYMOUS
    ) -> FilePage:
        """Return up to `limit` files of a tag, starting at index `first`."""
        listing = await self._read_listing(tag, caller, stale_ok=True)
        page = [(key, listing.files[key]) for key in listing.ids[first : first + limit]]
        blobs = (blob for _, file in page for blob in _list_blobs(file))
        unknown = [blob for blob in blobs if blob not in self._sizes]
        await each(unknown[:SIZE_LOOKUPS_MAX], self._cache_size)
        return FilePage(
            files=tuple(self._describe_file(key, file) for key, file in page),
            total=len(listing.ids),
            next=first + limit if first + limit < len(listing.ids) else 0,
            is_whole=bool(listing.whole),
            is_table=listing.is_table,
        )

    async def copies(self, tag: str, *, caller: Caller = ANONYMOUS) -> TagCopies:
        """Count the current replicas of a tag's newest blobs."""
        listing = await self._read_listing(tag, caller, stale_ok=True)
        counted = listing.blobs[:COUNTED_BLOBS_MAX]
        has_more = len(listing.blobs) > COUNTED_BLOBS_MAX
        return await self._blobs.copies(counted, listing.attributes, has_more=has_more)

    async def _cache_size(self, blob: str) -> None:
        with suppress(errors.ApiError, OSError):
            self._sizes[blob] = (await self._blobs.stat(blob)).size

    def _describe_file(self, key: str, file: StoredFile) -> FileView:
        sizes = [self._sizes.get(blob, -1) for blob in _list_blobs(file)]
        url = mask_credentials(split_token(file.entries[0][0])[0])
        return FileView(
            id=key,
            name=printable_name(_name_file(file) or url),
            kind=_classify(file),
            url=url,
            entries=len(file.entries),
            stored_bytes=sum(sizes) if sizes and -1 not in sizes else -1,
        )

    async def _read_listing(self, name: str, caller: Caller, *, stale_ok: bool) -> _Listing:
        """Return a tag's files, from the cache if the tag has not changed."""
        # The tag is read even if its listing is cached, because that read checks the tag's token.
        tag = await self._tags.tag(name, stale_ok=stale_ok, brief=True, caller=caller)
        listing = self._listings.use((name, tag.version, tag.modified))
        if listing is None:
            if len(tag.urls) < tag.entries:
                tag = await self._tags.tag(name, stale_ok=stale_ok, caller=caller)
            # Listing one entry costs about as much as decoding a KiB of JSON.
            listing = await offload(len(tag.urls) << 10, _build_listing, tag.urls, tag.attributes)
            self._listings.put((name, tag.version, tag.modified), listing)
        return listing

    async def _select_files(
        self, tag: str, file: str, caller: Caller
    ) -> tuple[str, list[StoredFile]]:
        """Select a tag's file by its ID or name, or select all files if `file` is "".

        Returns an ID that identifies the selected content, and the selected files.
        """
        listing = await self._read_listing(tag, caller, stale_ok=False)
        if not file:
            if not listing.whole:
                raise errors.Conflict(
                    f"the entries of tag {tag!r} cannot be combined into one text or table: "
                    f"choose among its files, which GET /api/v1/tags/{tag}/files lists"
                )
            return listing.whole, [listing.files[key] for key in listing.ids]
        if file not in listing.files:
            file = listing.newest.get(file, file)
        found = listing.files.get(file)
        if found is None:
            raise errors.NotFound(f"tag {tag!r} has no such file; it may have been changed")
        if _classify(found) is FileKind.LINK:
            raise errors.Conflict(f"{found.entries[0][0]:.200} is not a file of tag {tag!r}")
        return file, [found]

    async def _find_results(self, job: JobView, *, is_read_only: bool) -> ExportInput:
        sources: list[str | tuple[int, str]] = [_choose_url(urls) for urls in job.results if urls]
        output = ""
        if has_private_results(job):  # An item whose worker was lost appears in no result.
            show: Mask = redact_error if is_read_only else str
            with translate_job_errors():
                batches = sorted(await self._list_batches(job.name), key=lambda batch: batch.first)
            sources = [
                (batch.first, show(batch.error.message)) if batch.error else batch.url
                for batch in batches
            ]
        if job.stages and job.stages[-1].name == COMMIT:
            # The job's archive may not exist yet, so the output location is read from the pack.
            output = jobpack.parse(await self._jobs.pack(job.name), python=None).spec.output
        export = Export(
            len(sources),
            columns=("part", "records") if output else (),
            has_items=job.items > 0,
            hides_errors=is_read_only,
            hides_commands=is_read_only and job.function == SHELL_FUNCTION,
        )
        stem = _to_file_stem(job.name) + ("-parts" if output else "")
        return ExportInput(
            what=f"the results of job {job.name}",
            export=export,
            sources=sources,
            name=stem,
            stem=stem,
            output=output,
        )

    async def _list_batches(self, job: str) -> list[DoneBatch]:
        batches: list[DoneBatch] = []
        while True:
            page = await self._coordination.items.done(DoneRequest(job, len(batches)))
            batches += page.batches
            if not page.has_more:
                return batches


def _redirect(path: str) -> web.Response:
    """Return a temporary redirect to `path`, which the browser must not cache.

    Callers redirect from a file's name to a URL with its ID, because only that URL may be cached.
    """
    return web.Response(status=307, headers={hdrs.LOCATION: path, hdrs.CACHE_CONTROL: "no-store"})


def _parse_wait_s(request: web.Request) -> float:
    return query_seconds(request, "wait_s", WAIT_S_MAX, most=WAIT_S_MAX)


def _build_preview_response(preview: Preview) -> web.Response:
    return json_response(preview, status=202 if preview.kind is PreviewKind.PENDING else 200)


def _check_ready(job: JobView) -> None:
    if job.state is not JobState.READY:
        reason = "it has failed or was killed" if job.state.is_final else "it has not finished yet"
        raise errors.Conflict(f"job {job.name} has no results: {reason}")


def _apply_format(request: web.Request, export_input: ExportInput) -> ExportInput:
    """Apply a request's `format` and `columns` parameters to an export. Raises BadRequest."""
    form = request.query.get("format", "")
    names = request.query.get("columns", "")
    if form and form not in FORMATS:
        raise errors.BadRequest(f"invalid format {form[:40]!r}: use {', '.join(FORMATS)}")
    columns = tuple(printable_name(names).split(",")) if names else ()
    if len(set(columns) - {""}) < len(columns):
        raise errors.BadRequest("invalid columns: use distinct names, separated by commas")
    export = replace(export_input.export, form=form, columns=columns or export_input.export.columns)
    return export_input._replace(export=export)


def _build_listing(entries: Sequence[Sequence[str]], attributes: Mapping[str, str]) -> _Listing:
    files = list(stored_files(entry for entry in entries if entry))
    ids = list(map(file_id, files))
    kinds = set(map(_classify, files))
    # Several texts or pushed files are never concatenated, because each may have a header.
    is_whole = FileKind.LINK not in kinds and (
        len(files) == 1
        or kinds <= {FileKind.RECORDS, FileKind.BLOB}
        or _are_parts_of_one_output(files)
    )
    whole = ids[0] if len(ids) == 1 else blake2b("".join(ids).encode()).hexdigest()
    by_id = dict(zip(ids, files, strict=True))
    newest = {_name_file(file): key for key, file in reversed(by_id.items()) if file.name}
    blobs = dict.fromkeys(blob for file in files for blob in _list_blobs(file))
    counted = list(islice(blobs, COUNTED_BLOBS_MAX + 1))
    return _Listing(
        ids=ids,
        files=by_id,
        newest=newest,
        whole=whole if is_whole else "",
        blobs=counted,
        attributes=attributes,
        is_table=is_whole and _is_table(files),
    )


def _name_file(file: StoredFile) -> str:
    """Return the name by which users know a file, or "" if it has none."""
    return str(next(stored_files(map(as_uploaded, file.entries))).name or "")


def _are_parts_of_one_output(files: Sequence[StoredFile]) -> bool:
    """Return True if a tag's files are the output files of a single job.

    Files that were appended later are allowed too, and so are uploaded Parquet files.
    """
    names = [file.content_name for file in files]
    parts = [part for name in names if (part := parse_part_path(name))]
    marks = {part.mark for part in parts if not part.write}
    extensions = {name.rpartition(".")[2] for name in names}
    are_all_known = len(parts) == len(names) or (bool(parts) and extensions == {"parquet"})
    return are_all_known and len(marks) <= 1 and len(extensions) == 1


def _is_table(files: Sequence[StoredFile]) -> bool:
    return all(
        file.content_name.endswith(".parquet") for file in files
    ) and _are_parts_of_one_output(files)


def _build_tag_input(tag: str, files: Sequence[StoredFile]) -> ExportInput:
    """Return the `ExportInput` for previewing or downloading all files of a tag together.

    For a Parquet table, the export includes the partition columns.
    """
    export_input = _build_files_input(tag, files)
    if not _is_table(files):
        return export_input
    export = replace(export_input.export, parts=tuple(file.content_name for file in files))
    stem = _to_file_name(tag).removesuffix(".parquet")
    return ExportInput(
        what=f"tag {tag}",
        export=export,
        sources=export_input.sources,
        name=f"{stem}.parquet",
        stem=stem,
    )


def _build_files_input(tag: str, files: Sequence[StoredFile]) -> ExportInput:
    """Return the `ExportInput` for previewing or downloading some files, concatenated."""
    sources = [_choose_url(entry) for file in files for entry in file.entries]
    first = stored_files(map(as_uploaded, files[0].entries if files else ()))
    first_name = printable_name("".join(file.content_name for file in first))
    name = first_name if first_name and len(files) == 1 else _to_file_name(tag)
    stem, dot, extension = name.rpartition(".")
    stem = stem if dot and extension.lower() in (*EXTENSIONS, "tsv", "json") else name
    if len(files) > 1 and is_part(first_name):
        name = f"{stem}.{first_name.rpartition('.')[2]}"
    is_text = bool(files) and _classify(files[0]) is FileKind.LINES
    export = Export(len(sources), first_name or name, is_text)
    what = f"{first_name} of tag {tag}" if first_name and len(files) == 1 else f"tag {tag}"
    return ExportInput(what=what, export=export, sources=sources, name=name, stem=stem)


def _classify(file: StoredFile) -> FileKind:
    if not _choose_url(file.entries[0]).startswith(BLOB):
        return FileKind.LINK
    if file.name is not None and file.name.part is not None:
        return FileKind.RECORDS if file.name.part.unit == "records" else FileKind.LINES
    return FileKind.FILE if is_file(file.entries[0]) else FileKind.BLOB


def _choose_url(entry: Sequence[str]) -> str:
    """Choose the URL from which to read a tag entry, preferring a blob URL.

    If the entry refers to no blob, its first URL is returned.
    """
    if entry[0].startswith(BLOB):
        return entry[0]
    return next((url for url in readable(entry) if url.startswith(BLOB)), entry[0])


def _list_blobs(file: StoredFile) -> list[str]:
    return [blob_id(url) for url in map(_choose_url, file.entries) if url.startswith(BLOB)]


def _to_file_stem(name: str) -> str:
    """Turn the name of a job or a tag into a file name that all file systems accept."""
    return re.sub("[@:]", "-", safe_name(name))


def _to_file_name(tag: str) -> str:
    """Convert a tag name to a file name.

    In a tag name, `@` stands for the dot before a file extension.
    """
    stem, at, extension = tag.rpartition("@")
    return (
        f"{_to_file_stem(stem)}.{extension}"
        if at and extension in EXTENSIONS
        else _to_file_stem(tag)
    )
