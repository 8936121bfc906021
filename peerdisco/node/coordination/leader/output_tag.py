"""Publishes the output files that a job's tasks have written, by updating the output tag."""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.state.parts.commit import list_written_blobs
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.messages.task_messages import ErrorKind, TaskError
from peerdisco.spec.table_changes import REPLACE, Misfit, Write, kind_of_write
from peerdisco.spec.writing.output_guards import Refusal, check, find_last_write
from peerdisco.spec.writing.write_summaries import summarize_write
from peerdisco.spec.writing.written_output import PATHS, final_parts, part_names
from peerdisco_common.codec import decode
from peerdisco_common.rest.file_names import file_name, file_url, written_part_url
from peerdisco_common.urls import blob_id, tag_name
from peerdisco_dht import Caller, Tags
from peerdisco_dht.errors import BadName, Conflict, Denied, Limit, NoSuchBlob, NoSuchTag
from peerdisco_dht.tags.messages import Event

PATHS_BYTES_MAX = 64 << 20
RACES_MAX = 8
"""How many compare-and-swap attempts a write makes on a contended tag before it raises Conflict."""

type Entries = Sequence[Sequence[str]]


async def replace_output_tag(state: JobState, ports: Ports) -> TaskError | None:
    """Write a job's results to its output tag in one atomic update.

    Returns None on success, or the error if the update can never succeed. Raises storage errors,
    after which the caller should retry.

    The update has an operation id, and a tag accepts each id only once. A new coordinator can
    therefore repeat the update without undoing later writes. A job that resumes a failed write uses
    the same id. Looking for the job's files in the tag would not prove whether the update was made,
    because another job may have replaced those files.
    """
    spec = state.submitted_spec
    written = list_written_blobs(state.stages[-2])
    committed = list_written_blobs(state.stages[-1])
    urls = [part.urls[0] for part in final_parts(written, committed)]

    def make_entries(names: Sequence[str]) -> Entries:
        pairs = zip(urls, names, strict=True)
        make_url = file_url if spec.output_change is None else written_part_url
        return [(url, make_url(blob_id(url), name, state.submitted_at)) for url, name in pairs]

    try:
        if spec.output_change is None:
            names = part_names(spec.name, spec.output_format, len(urls))
            await _replace_plainly(ports.tags, state, names, make_entries(names))
            return None
        (listing,) = (blob_id(blob.urls[0]) for blob in committed if blob.label == PATHS)
        paths = decode(await ports.blobs.read(listing, limit_bytes=PATHS_BYTES_MAX), list[str])
        write = Write(spec.name, spec.output_change)
        if write.applies_once and write.change.earlier:
            # The tag may only be repeating the refusal that it remembers for the earlier job's id.
            # In that case, try again below with this job's own id.
            with suppress(Denied, Limit):
                await _compare_and_swap(ports, state, write, paths, make_entries, write.first_job)
                return None
        await _compare_and_swap(ports, state, write, paths, make_entries, spec.name)
    except (BadName, Denied, Limit, NoSuchBlob, Misfit, Refusal) as error:
        return TaskError(ErrorKind.USER, f"cannot write the output {spec.output}: {error}")
    return None


async def _compare_and_swap(
    ports: Ports,
    state: JobState,
    write: Write,
    paths: Sequence[str],
    make_entries: Callable[[Sequence[str]], Entries],
    session: str,
) -> None:
    """Apply `write` to the tag by compare-and-swap, and retry if the tag changes meanwhile.

    The version check ensures that no concurrent write is lost, and that the write was validated
    against the entries that it actually replaces.
    """
    spec = state.submitted_spec
    tag = tag_name(spec.output)
    tags = ports.tags
    for attempt in range(RACES_MAX):
        version, entries = await tags.entries(tag)
        names = _names_of(entries)
        try:
            removed, added = write.in_tag(names, paths)
            await _check_guard(tags, spec, removed, added)
        except Misfit, Refusal:
            if await _has_written(tags, tag, spec.name):
                return  # An earlier coordinator wrote the tag, and another job has replaced it.
            raise
        # Create the tag first. If a write that expects version 0 lost a race, the tag would
        # remember that refusal permanently.
        if not version:
            fence = await JobRecords(ports.registers).read_fence(spec.name)
            if fence is None:
                raise Conflict(f"tag {tag}: another coordinator has already ended the job")
            # A tag that is missing again was deleted after its creation, which used up the ID.
            op_id = None if attempt else fence.op_id()
            await tags.append(tag, (), op_id=op_id, caller=Caller(name=spec.owner))
            continue
        kept = [entry for entry, name in zip(entries, names, strict=True) if name not in removed]
        new = make_entries(added) if added else ()
        with suppress(Conflict):
            await _replace_entries(tags, state, [*kept, *new], version=version, session=session)
            return
    raise Conflict(f"tag {tag}: other writes keep changing it")


async def _replace_plainly(
    tags: Tags, state: JobState, names: Sequence[str], entries: Entries
) -> None:
    """Replace all entries of the tag. A guarded write replaces only a version that it checked."""
    spec = state.submitted_spec
    tag = tag_name(spec.output)
    for _ in range(RACES_MAX):
        version, present = await tags.entries(tag) if spec.output_guard else (0, ())
        try:
            await _check_guard(tags, spec, _names_of(present), names)
        except Refusal:
            if await _has_written(tags, tag, spec.name):
                return
            raise
        with suppress(Conflict):
            await _replace_entries(tags, state, entries, version or None, session=spec.name)
            return
    raise Conflict(f"tag {tag}: other writes keep changing it")


async def _check_guard(
    tags: Tags, spec: JobSpec, removed: Collection[str], added: Sequence[str]
) -> None:
    """Raise Refusal if a write without a mode would erase rows that it must keep."""
    if spec.output_guard and removed:
        events = await _read_history(tags, tag_name(spec.output))
        check(spec.output_guard, removed, added, find_last_write(events))


def _names_of(entries: Entries) -> list[str]:
    return [file.name if file else "" for file in map(file_name, entries)]


async def _has_written(tags: Tags, name: str, job: str) -> bool:
    return any(event.detail == job for event in await _read_history(tags, name))


async def _read_history(tags: Tags, name: str) -> Sequence[Event]:
    try:
        return (await tags.history(name)).events
    except NoSuchTag, Denied:
        return ()


async def _replace_entries(
    tags: Tags, state: JobState, entries: Entries, version: int | None, session: str
) -> None:
    spec = state.submitted_spec
    await tags.replace(
        tag_name(spec.output),
        entries,
        if_version=version,
        op_id=(session, 1),
        caller=Caller(name=spec.rerun_by or spec.owner),
        source=spec.name,
        as_append=spec.output_change is not None and spec.output_change.mode != REPLACE,
        summary=_summarize(state, spec),
        kind=kind_of_write(spec.output_change),
    )


def _summarize(state: JobState, spec: JobSpec) -> str:
    """Summarize the rows that a query has written to its output tag.

    Returns "" for a job that is not a query.
    """
    if not spec.stages[0].plan:
        return ""
    totals = state.totals(len(state.stages) - 2)
    # A task whose output was taken from another job may not report its number of rows.
    return summarize_write(spec.output_change, None if totals.reused else totals.records_out)
