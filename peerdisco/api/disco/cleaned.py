"""Jobs that Disco's clients have cleaned: unknown to them, although their results can be read.

Each has an empty tag, so that all nodes agree; a purge deletes it. While those tags cannot be read
their jobs are shown, which is better than to fail for all others.
"""

from __future__ import annotations

from contextlib import suppress

from peerdisco.api.failures import translated
from peerdisco.coordination.archive import CLEANED_TAG
from peerdisco_dht import Storage
from peerdisco_webui.rest.errors import ApiError

PAGE = 10_000


async def mark_cleaned(storage: Storage, job: str) -> None:
    """Hide a job. Raises ApiError."""
    with translated(f"the tag {CLEANED_TAG}{job}"):
        await storage.tags.replace(CLEANED_TAG + job, ())


async def is_cleaned(storage: Storage, job: str) -> bool:
    """Whether a job is hidden."""
    with suppress(ApiError), translated():
        await storage.tags.get(CLEANED_TAG + job)
        return True
    return False


async def cleaned_jobs(storage: Storage) -> set[str]:
    """The names of all that are."""
    found: set[str] = set()
    after: str | None = ""
    with suppress(ApiError), translated():
        while after is not None:
            page = await storage.tags.list(CLEANED_TAG, after=after, limit=PAGE)
            found.update(name.removeprefix(CLEANED_TAG) for name in page.names)
            after = page.next or None
    return found
