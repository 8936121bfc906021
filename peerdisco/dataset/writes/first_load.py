"""Keeps a `replace_where` from deleting a table's history if its interval has no start.

Such a condition matches all of the past, although the source may have only recent rows. The write
may therefore remove only what an earlier try of the same first load has written. Those jobs are
recognized in the tag's history by a suffix of their names, which stands for the schedule. Their
parts contain no other rows, because these jobs obeyed the same rule.
"""

from collections.abc import Iterable

from peerdisco.client.cluster import Cluster
from peerdisco.client.steps.current import current_attempt
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import PartName
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco.spec.writing.written_output import mark_of


def first_load_suffix() -> str:
    """Return the job name suffix that marks a write as part of a schedule's first load.

    The suffix is empty outside a schedule.
    """
    attempt = current_attempt()
    return f"-first-{mark_of(attempt.schedule)}" if attempt and attempt.schedule else ""


def check_history_is_kept(
    cluster: Cluster, target: WriteTarget, matching: Iterable[PartName]
) -> None:
    """Raise BadQuery if a write would replace rows that the schedule's first load did not write.

    `matching` contains the files that have rows to be replaced.
    """
    marks = {part.mark for part in matching}
    suffix = first_load_suffix()
    if marks and suffix:
        token = default_token(write=False)
        history = cluster.tag_history(target.tag, token=token, complete=True)
        jobs = (event.job for event in history.events)
        marks -= {mark_of(job) for job in jobs if job.partition("@")[0].endswith(suffix)}
    if marks:
        command = "peerdisco schedule add --replace" if suffix else "peerdisco run"
        raise BadQuery(
            f"the run's interval has no start, so replace_where would remove the history in "
            f"{target}. Nothing was written. Set a start with `{command} --since TIME`"
        )
