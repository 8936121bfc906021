"""Turns an upload to a table that a job has written into an append to that table.

An exporter process compares the files with the table, because the daemon parses no data. Each file
then becomes a part (`peerdisco/spec/table_changes.py`), so that later writes accept the table. Its
entry keeps the uploaded name too (`as_uploaded`).
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from hashlib import blake2b

from peerdisco.node.api.exporting import ExportInput, ExportRunner, UnreadableData
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco.spec.messages.export_messages import Export
from peerdisco.spec.table_changes import APPEND, parse_part_path
from peerdisco.spec.writing.table_folders import PARQUET
from peerdisco_common.display import few
from peerdisco_common.rest import errors
from peerdisco_common.rest.file_names import (
    as_uploaded,
    file_name,
    is_file,
    is_written_part,
    readable,
    written_part_url,
)
from peerdisco_common.rest.messages import Append, Replace, TagView
from peerdisco_common.urls import blob_id
from peerdisco_dht import Storage
from peerdisco_webui.http.wire import ANONYMOUS, Caller, offload

RACES_MAX = 20
"""How often an upload tries to change a table that other writers keep changing."""
SUMMARY_CHARACTERS_MAX = 120

type Entries = Sequence[tuple[str, ...]]


class TableAwareTags(TagsApi):
    """Reads and changes tags, and checks the files that are added to a table.

    Args:
        get_runner: Returns the runner of exporter processes, which is created later.
    """

    def __init__(self, storage: Storage, get_runner: Callable[[], ExportRunner]) -> None:
        super().__init__(storage)
        self._get_runner = get_runner

    async def append(self, name: str, change: Append, *, caller: Caller = ANONYMOUS) -> TagView:
        """Add entries to a tag. Raises BadRequest if they are files that do not fit its table."""
        is_upload = any(file_name(entry) and not is_written_part(entry) for entry in change.urls)
        if is_upload and not change.owner and (table := await self.add_rows(name, change, caller)):
            if not change.replicas:
                return table
            change = Append(urls=(), replicas=change.replicas)
            caller = replace(caller, operation=None)
        return await super().append(name, change, caller=caller)

    async def _read_table(self, name: str, caller: Caller) -> TagView:
        """Read a tag, but omit the entries of a long tag to which files have only been pushed."""
        with suppress(errors.NotFound, errors.TagTokenNeeded):
            tag = await self.tag(name, stale_ok=False, brief=True, caller=caller)
            if len(tag.urls) < tag.entries and any(
                event.what == "replace" or event.kind or event.summary
                for event in (await self.history(name, caller=caller)).events
            ):
                return await self.tag(name, stale_ok=False, caller=caller)
            return tag
        return TagView(name=name, version=0)

    async def add_rows(
        self, name: str, change: Append, caller: Caller, *, replaced: str = ""
    ) -> TagView | None:
        """Add files to a table. Return None, and change nothing, if no job has written the tag.

        `replaced` is the name of a file that the new files replace.
        """
        if change.session:
            caller = replace(caller, operation=(change.session, change.sequence))
        names = [str(file_name(entry)) for entry in change.urls]
        checked: set[str] = set()
        for _ in range(RACES_MAX):
            tag = await self._read_table(name, caller)
            if not (samples := await offload(len(tag.urls) << 10, _sample_table, tag.urls)):
                return None
            added = [_as_part(entry) for entry in change.urls]
            if not samples.keys() <= checked:
                await self._check_files(name, list(samples.values()), added)
                checked.update(samples)
            kept = [entry for entry in tag.urls if _name_of(as_uploaded(entry)) != replaced]
            known = {entry[0] for entry in kept if change.unique}
            replacement = Replace(
                urls=(*kept, *(entry for entry in added if entry[0] not in known)),
                if_version=tag.version if change.if_version is None else change.if_version,
                as_append=True,
                summary=f"uploaded {few(names)}"[:SUMMARY_CHARACTERS_MAX],
                kind=APPEND,
            )
            try:
                return await self.replace(name, replacement, caller=caller)
            except errors.Conflict:
                if change.if_version is not None:
                    raise
        raise errors.Unavailable(f"other writers keep changing the table {name}: try again")

    async def _check_files(self, tag: str, samples: Entries, added: Entries) -> None:
        """Raise BadRequest unless the `added` files fit the table that `samples` stand for."""
        entries = (*samples, *added)
        names = tuple(map(_name_of, entries))
        shown = tuple(str(file_name(as_uploaded(entry)) or entry[0]) for entry in added)
        if not names[0].endswith(".parquet"):
            # The parts of another table have a known format, as when a table is copied in steps.
            if all(parse_part_path(name) and name[-4:] == names[0][-4:] for name in names):
                return
            raise errors.BadRequest(
                f"cannot add {few(shown)} to tag {tag!r}: a job has written that table as text, "
                "and only a Parquet table accepts further rows. Upload to another tag"
            )
        export = Export(len(entries), parts=names, uploaded=shown)
        try:
            await self._get_runner().check(
                ExportInput("the upload", export, [readable(entry)[0] for entry in entries], "", "")
            )
        except UnreadableData as error:
            raise errors.BadRequest(
                f"nothing was added to tag {tag!r}, because {error.reason}. "
                f"To convert and add its rows, use read(FILE).write('tag://{tag}', mode='append')"
            ) from None


def _name_of(entry: Sequence[str]) -> str:
    file = file_name(entry)
    return file.name if file else ""


def _sample_table(entries: Entries) -> dict[str, tuple[str, ...]]:
    """Return one entry for each set of columns in a table, or nothing if no job has written one."""
    names = list(map(_name_of, entries))
    parts = list(map(parse_part_path, names))
    if not any(parts) or not all(name.endswith((*PARQUET, ".csv", ".jsonl")) for name in names):
        return {}
    return {
        part.kind if part else name: entry
        for name, part, entry in zip(names, parts, entries, strict=True)
    }


def _as_part(entry: tuple[str, ...]) -> tuple[str, ...]:
    """Name a Parquet file as the only part of its own write, unless it lies in a partition."""
    name = _name_of(entry)
    part = parse_part_path(name)
    if not (is_file(entry) and name.lower().endswith(PARQUET)) or (part and part.folder):
        return entry
    digits = blake2b(" ".join(entry).encode(), digest_size=14).hexdigest()
    # The ID of the write must not begin like that of a replacement.
    path = f"part-00001-{digits[:8]}-ffff{digits[8:20]}-{digits[20:]}.parquet"
    blob = readable(entry)[0]
    return (blob, written_part_url(blob_id(blob), path, 0.0), entry[-1])
