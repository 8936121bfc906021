"""REST of looking into data: previews and downloads of a job's results and of a tag's files.

This module finds out what is to be read, with the caller's right to it; `exporting.py` reads it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple

from aiohttp import hdrs, web
from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.node.api.exporting import Exported, Exporting
from peerdisco.node.api.jobs.jobs import WAIT_S_MAX, JobsApi, translated_jobs
from peerdisco.node.api.masking import masked
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.tags import ENTRY_BYTES, TagsApi
from peerdisco.node.coordination import Coordination
from peerdisco.node.coordination.state.messages import DoneBatch, DoneRequest
from peerdisco.spec.export_messages import IMAGE_BYTES_MAX, IMAGE_HEAD_BYTES, Export, image_type
from peerdisco.spec.table_changes import parsed
from peerdisco.spec.written_output import COMMIT, EXTENSIONS, FORMATS, is_part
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
    file_id,
    is_file,
    printable_name,
    readable,
    safe_name,
    stored_files,
)
from peerdisco_common.rest.jobs import JobState, JobView
from peerdisco_common.urls import BLOB, blob_id, split_token
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import GRANTED, Access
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

FILES_DEFAULT, FILES_MAX = 100, 1000
LISTINGS_CACHED_MAX = 8
SIZES_CACHED_MAX = 20_000
SIZE_LOOKUPS_MAX = 200
"""How many blob sizes one request for a page of files looks up; later requests find more."""
COUNTED_BLOBS_MAX = 100
PART_COLUMNS = ("part", "records")


class _Listing(NamedTuple):
    """The files of one version of a tag.

    Attributes:
        ids: The ids of the files, in their order.
        newest: The id of the first file of each name.
        whole: The id of all files together; empty unless they form one text or table.
        blobs: The newest blobs, up to one more than COUNTED_BLOBS_MAX.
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
    """Previews and downloads of all results and tags."""

    def __init__(
        self,
        exporting: Exporting,
        jobs: JobsApi,
        coordination: Coordination,
        tags: TagsApi,
        blobs: BlobsApi,
    ) -> None:
        self.exporting = exporting
        self._jobs = jobs
        self._coordination = coordination
        self._tags = tags
        self._blobs = blobs
        self._listings: BoundedDict[tuple[str, int, float], _Listing] = BoundedDict(
            LISTINGS_CACHED_MAX
        )
        self._sizes: BoundedDict[str, int] = BoundedDict(SIZES_CACHED_MAX)

    def routes(self) -> tuple[Route, ...]:
        results, tag = "/api/v1/jobs/{name}/results", "/api/v1/tags/{name}"
        return (
            Route("GET", f"{results}/preview", self._preview_results, Access.READ),
            Route("GET", f"{results}/download", self._download_results, Access.READ),
            Route("GET", f"{tag}/preview", self._preview_file, Access.READ),
            Route("GET", f"{tag}/download", self._download_file, Access.READ),
            Route("GET", f"{tag}/copies", self._copies, Access.READ),
            Route("GET", f"{tag}/files", self._list, Access.READ),
            Route("GET", f"{tag}/files/{{file}}", self._download_file, Access.READ),
            Route("GET", f"{tag}/files/{{file}}/preview", self._preview_file, Access.READ),
            Route("GET", f"{tag}/files/{{file}}/image", self._image, Access.READ),
        )

    async def _preview_results(self, request: web.Request) -> web.Response:
        """Preview the first rows of a job's results; status 202 if that exceeds `wait_s`."""
        job = await self._jobs.status(request.match_info["name"])
        return _preview_response(await self.results_preview(job, wait_s=_wait_s(request)))

    async def _download_results(self, request: web.Request) -> web.StreamResponse:
        """Download all records of a job's results in a `format`; `columns` names the columns."""
        job = await self._jobs.status(request.match_info["name"])
        _check_ready(job)
        may_write = request[GRANTED] >= Access.WRITE
        subject = (await self._results(job))._replace(recomputes=may_write)
        return await self.exporting.download(request, _as_asked(request, subject))

    async def _list(self, request: web.Request) -> web.Response:
        """List a tag's files, paged by `first` and `limit`."""
        page = await self.files(
            tag_name(request),
            first=query_int(request, "first", 0, most=1 << 53),
            limit=query_int(request, "limit", FILES_DEFAULT, least=1, most=FILES_MAX),
            caller=caller_of(request),
        )
        return json_response(page)

    async def _copies(self, request: web.Request) -> web.Response:
        return json_response(await self.copies(tag_name(request), caller=caller_of(request)))

    async def _preview_file(self, request: web.Request) -> web.Response:
        """The beginning of a file or of a whole tag; 202 if it takes longer than `wait_s`."""
        preview = await self.file_preview(
            tag_name(request),
            request.match_info.get("file", ""),
            wait_s=_wait_s(request),
            caller=caller_of(request),
        )
        return _preview_response(preview)

    async def _download_file(self, request: web.Request) -> web.StreamResponse:
        """Download a file or a whole tag as stored; records and Parquet also in a `format`."""
        tag, wanted = tag_name(request), request.match_info.get("file", "")
        key, files = await self._chosen(tag, wanted, caller_of(request))
        describe = _of_files if wanted else _of_tag
        subject = await offload(len(files) * ENTRY_BYTES, describe, tag, files)
        subject = _as_asked(request, subject)
        if subject.export.is_converted or len(files) != 1 or _kind(files[0]) is not FileKind.FILE:
            return await self.exporting.download(request, subject)
        if wanted != key:
            return _redirect(f"/api/v1/tags/{tag}/files/{key}")
        return await self._blobs.send(request, _blobs_of(files[0])[0], subject.name)

    async def _image(self, request: web.Request) -> web.StreamResponse:
        """A file for display, if its first bytes are those of a raster image."""
        tag = tag_name(request)
        key, [file] = await self._chosen(tag, request.match_info["file"], caller_of(request))
        if key != request.match_info["file"]:
            return _redirect(f"/api/v1/tags/{tag}/files/{key}/image")
        blob, head = await self._blobs.stat(_blobs_of(file)[0]), b""
        if 0 < blob.size <= IMAGE_BYTES_MAX:
            size = min(blob.size, IMAGE_HEAD_BYTES)
            async with self._blobs.open(blob.id, offset=0, size=size) as pieces:
                head = b"".join([piece async for piece in pieces])
        if not (kind := image_type(head)):
            raise errors.NotConvertible(
                f"only PNG, JPEG, GIF and WebP of at most {IMAGE_BYTES_MAX >> 20} MiB are shown: "
                "download this file"
            )
        return await self._blobs.send(request, blob.id, file.content_name, shown_as=kind)

    async def results_preview(self, job: JobView, *, wait_s: float = 0.0) -> Preview:
        """The first rows of a job's results; nothing is recomputed. Conflict unless it is ready."""
        _check_ready(job)
        # A result never changes, but a temporary one may be replaced.
        urls = "".join(replicas[0] for replicas in job.results if replicas)
        key = blake2b(f"{job.name} {job.submitted_at} {urls}".encode()).hexdigest()
        return await self.exporting.preview(key, lambda: self._results(job), wait_s)

    async def file_preview(
        self, tag: str, file: str = "", *, wait_s: float = 0.0, caller: Caller = ANONYMOUS
    ) -> Preview:
        """Preview the file with this id; without one the whole tag, if it is one text or table."""
        key, files = await self._chosen(tag, file, caller)

        async def subject() -> Exported:
            describe = _of_files if file else _of_tag
            return await offload(len(files) * ENTRY_BYTES, describe, tag, files)

        return await self.exporting.preview(f"{tag} {key} {bool(file)}", subject, wait_s)

    async def files(
        self, tag: str, *, first: int = 0, limit: int = FILES_DEFAULT, caller: Caller = ANONYMOUS
    ) -> FilePage:
        listing = await self._listing(tag, caller, stale_ok=True)
        page = [(key, listing.files[key]) for key in listing.ids[first : first + limit]]
        blobs = (blob for _, file in page for blob in _blobs_of(file))
        unknown = [blob for blob in blobs if blob not in self._sizes]
        await each(unknown[:SIZE_LOOKUPS_MAX], self._look_up)
        return FilePage(
            files=tuple(self._view(key, file) for key, file in page),
            total=len(listing.ids),
            next=first + limit if first + limit < len(listing.ids) else 0,
            is_whole=bool(listing.whole),
            is_table=listing.is_table,
        )

    async def copies(self, tag: str, *, caller: Caller = ANONYMOUS) -> TagCopies:
        """How many copies the newest blobs of a tag have now."""
        listing = await self._listing(tag, caller, stale_ok=True)
        some, more = listing.blobs[:COUNTED_BLOBS_MAX], listing.blobs[COUNTED_BLOBS_MAX:]
        return await self._blobs.copies(some, listing.attributes, has_more=bool(more))

    async def _look_up(self, blob: str) -> None:
        with suppress(errors.ApiError, OSError):
            self._sizes[blob] = (await self._blobs.stat(blob)).size

    def _view(self, key: str, file: StoredFile) -> FileView:
        sizes = [self._sizes.get(blob, -1) for blob in _blobs_of(file)]
        url = masked(split_token(file.entries[0][0])[0])
        return FileView(
            id=key,
            name=printable_name(str(file.name or url)),
            kind=_kind(file),
            url=url,
            entries=len(file.entries),
            stored_bytes=sum(sizes) if sizes and -1 not in sizes else -1,
        )

    async def _listing(self, name: str, caller: Caller, *, stale_ok: bool) -> _Listing:
        """List a tag's files. The tag is read each time, which checks the caller's token."""
        tag = await self._tags.tag(name, stale_ok=stale_ok, brief=True, caller=caller)
        if (listing := self._listings.use((name, tag.version, tag.modified))) is None:
            if len(tag.urls) < tag.entries:
                tag = await self._tags.tag(name, stale_ok=stale_ok, caller=caller)
            # Listing one entry costs about as much as decoding a KiB of JSON.
            listing = await offload(len(tag.urls) << 10, _listed, tag.urls, tag.attributes)
            self._listings.put((name, tag.version, tag.modified), listing)
        return listing

    async def _chosen(self, tag: str, file: str, caller: Caller) -> tuple[str, list[StoredFile]]:
        """Select a file by id or name, or all if `file` is empty; return content id and files."""
        listing = await self._listing(tag, caller, stale_ok=False)
        if not file:
            if not listing.whole:
                raise errors.Conflict(
                    f"the entries of tag {tag!r} make no single text or table: choose among its "
                    f"files, which GET /api/v1/tags/{tag}/files lists"
                )
            return listing.whole, [listing.files[key] for key in listing.ids]
        file = listing.newest.get(file, file) if file not in listing.files else file
        if (found := listing.files.get(file)) is None:
            raise errors.NotFound(f"tag {tag!r} has no such file; it may have been changed")
        if _kind(found) is FileKind.LINK:
            raise errors.Conflict(f"{found.entries[0][0]:.200} is not a file of tag {tag!r}")
        return file, [found]

    async def _results(self, job: JobView) -> Exported:
        sources: list[str | tuple[int, str]] = [_source(urls) for urls in job.results if urls]
        output = ""
        if job.items_failed:  # an item whose worker was lost is in no result
            with translated_jobs():
                batches = sorted(await self._batches(job.name), key=lambda one: one.first)
            sources = [(b.first, b.error.message) if b.error else b.url for b in batches]
        if job.stages and job.stages[-1].name == COMMIT:
            # The archive may not exist yet, so the output, without credentials, is from the spec.
            output = jobpack.parse(await self._jobs.pack(job.name), python=None).spec.output
        columns = PART_COLUMNS if output else ()
        export = Export(len(sources), columns=columns, has_items=job.items > 0)
        stem = _stem(job.name) + ("-parts" if output else "")
        return Exported(f"the results of job {job.name}", export, sources, stem, stem, output)

    async def _batches(self, job: str) -> list[DoneBatch]:
        batches: list[DoneBatch] = []
        while True:
            page = await self._coordination.items.done(DoneRequest(job, len(batches)))
            batches += page.batches
            if not page.has_more:
                return batches


def _redirect(path: str) -> web.Response:
    """Redirect to a blob's own address: only a URL that names the content may be cached."""
    return web.Response(status=307, headers={hdrs.LOCATION: path, hdrs.CACHE_CONTROL: "no-store"})


def _wait_s(request: web.Request) -> float:
    return query_seconds(request, "wait_s", WAIT_S_MAX, most=WAIT_S_MAX)


def _preview_response(preview: Preview) -> web.Response:
    return json_response(preview, status=202 if preview.kind is PreviewKind.PENDING else 200)


def _check_ready(job: JobView) -> None:
    if job.state is not JobState.READY:
        why = "it has failed or was killed" if job.state.is_final else "it has not finished yet"
        raise errors.Conflict(f"job {job.name} has no results: {why}")


def _as_asked(request: web.Request, subject: Exported) -> Exported:
    """Apply the `format` and the `columns` of a request to an export."""
    form, names = request.query.get("format", ""), request.query.get("columns", "")
    if form and form not in FORMATS:
        raise errors.BadRequest(f"invalid format {form[:40]!r}: use {', '.join(FORMATS)}")
    columns = tuple(printable_name(names).split(",")) if names else ()
    if len(set(columns) - {""}) < len(columns):
        raise errors.BadRequest("invalid columns: use different names, with commas between them")
    export = replace(subject.export, form=form, columns=columns or subject.export.columns)
    return subject._replace(export=export)


def _listed(entries: Sequence[Sequence[str]], attributes: Mapping[str, str]) -> _Listing:
    files = list(stored_files(entry for entry in entries if entry))
    ids = list(map(file_id, files))
    kinds = set(map(_kind, files))
    # Several texts or pushed files are not joined: they may have headers, or be anything.
    is_whole = FileKind.LINK not in kinds and (
        len(files) == 1 or kinds <= {FileKind.RECORDS, FileKind.BLOB} or _are_parts(files)
    )
    whole = ids[0] if len(ids) == 1 else blake2b("".join(ids).encode()).hexdigest()
    by_id = dict(zip(ids, files, strict=True))
    newest = {str(file.name): key for key, file in reversed(by_id.items()) if file.name}
    blobs = dict.fromkeys(blob for file in files for blob in _blobs_of(file))
    counted = list(islice(blobs, COUNTED_BLOBS_MAX + 1))
    is_table = is_whole and _is_table(files)
    return _Listing(ids, by_id, newest, whole if is_whole else "", counted, attributes, is_table)


def _are_parts(files: Sequence[StoredFile]) -> bool:
    """Whether files are one job's parts, and those appended since."""
    names = [file.content_name for file in files]
    parts = [part for name in names if (part := parsed(name))]
    marks = {part.mark for part in parts if not part.write}
    forms = {name.rpartition(".")[2] for name in names}
    return len(parts) == len(names) and len(marks) <= 1 and len(forms) == 1


def _is_table(files: Sequence[StoredFile]) -> bool:
    return all(file.content_name.endswith(".parquet") for file in files) and _are_parts(files)


def _of_tag(tag: str, files: Sequence[StoredFile]) -> Exported:
    """The export of all files of a tag; Parquet parts get their partition columns."""
    subject = _of_files(tag, files)
    if not _is_table(files):
        return subject
    export = replace(subject.export, parts=tuple(file.content_name for file in files))
    stem = _name_of(tag).removesuffix(".parquet")
    return Exported(f"tag {tag}", export, subject.sources, f"{stem}.parquet", stem)


def _of_files(tag: str, files: Sequence[StoredFile]) -> Exported:
    """The export of one file, or of all files of a tag."""
    sources = [_source(entry) for file in files for entry in file.entries]
    own = printable_name(files[0].content_name) if files else ""
    name = own if own and len(files) == 1 else _name_of(tag)
    stem, dot, extension = name.rpartition(".")
    stem = stem if dot and extension.lower() in (*EXTENSIONS, "tsv", "json") else name
    if len(files) > 1 and is_part(own):
        name = f"{stem}.{own.rpartition('.')[2]}"
    is_text = bool(files) and _kind(files[0]) is FileKind.LINES
    export = Export(len(sources), own or name, is_text)
    what = f"{own} of tag {tag}" if own and len(files) == 1 else f"tag {tag}"
    return Exported(what, export, sources, name, stem)


def _kind(file: StoredFile) -> FileKind:
    if not _source(file.entries[0]).startswith(BLOB):
        return FileKind.LINK
    if file.name is not None and file.name.part is not None:
        return FileKind.RECORDS if file.name.part.unit == "records" else FileKind.LINES
    return FileKind.FILE if is_file(file.entries[0]) else FileKind.BLOB


def _source(entry: Sequence[str]) -> str:
    if entry[0].startswith(BLOB):
        return entry[0]
    return next((url for url in readable(entry) if url.startswith(BLOB)), entry[0])


def _blobs_of(file: StoredFile) -> list[str]:
    return [blob_id(url) for url in map(_source, file.entries) if url.startswith(BLOB)]


def _stem(name: str) -> str:
    """Turn the name of a job or a tag into a file name that all file systems accept."""
    return re.sub("[@:]", "-", safe_name(name))


def _name_of(tag: str) -> str:
    """The file name for a tag, in whose name @ stands for the dot before an extension."""
    stem, at, extension = tag.rpartition("@")
    return f"{_stem(stem)}.{extension}" if at and extension in EXTENSIONS else _stem(tag)
