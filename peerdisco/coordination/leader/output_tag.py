"""Replaces the tag of a job's output with the parts that its tasks have written."""

from __future__ import annotations

from peerdisco.coordination.state.output_stage import stored_outputs
from peerdisco.coordination.state.state import JobState
from peerdisco.messages import ErrorKind, TaskError
from peerdisco.spec.written_output import final_parts, part_names
from peerdisco_common.rest.file_names import file_url
from peerdisco_common.urls import blob_id, tag_name
from peerdisco_dht import Caller, Tags
from peerdisco_dht.errors import BadName, Denied, Limit, NoSuchBlob


async def replace_output_tag(state: JobState, tags: Tags) -> TaskError | None:
    """Replace the tag in one step; return a permanent error, if any. Raises storage errors.

    Every coordinator of the job sends the same operation, which the tag applies or refuses once. So
    a repetition does not undo what others have written since.
    """
    spec = state.spec
    assert spec is not None
    parts = final_parts(*map(stored_outputs, state.stages[-2:]))
    names = part_names(spec.name, spec.output_format, len(parts))
    entries = [
        (part.urls[0], file_url(blob_id(part.urls[0]), name, state.submitted_at))
        for part, name in zip(parts, names, strict=True)
    ]
    try:
        await tags.replace(
            tag_name(spec.output),
            entries,
            op_id=(spec.name, 1),
            caller=Caller(name=spec.owner),
            source=spec.name,
        )
    except (BadName, Denied, Limit, NoSuchBlob) as error:
        return TaskError(ErrorKind.USER, f"cannot write the output {spec.output}: {error}")
    return None
