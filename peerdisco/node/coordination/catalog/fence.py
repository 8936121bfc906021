"""`Fence`: keeps a late write of a job's former coordinator from taking effect.

A coordinator that is cut off may have a write under way, which arrives after its successor has
finished the job and a user has purged it. Raft cannot stop that write, because tags know nothing of
terms. However, a tag applies each operation ID only once, and remembers the IDs even after it is
deleted. All coordinators of a job therefore use the same ID for the same write. The first write
takes effect, and the tag treats every later write as a retry.
"""

from collections.abc import Awaitable, Callable

import msgspec

from peerdisco.node.coordination.state.record_messages import JobRecord
from peerdisco_dht import Tags
from peerdisco_dht.errors import Denied, Limit


class Fence(msgspec.Struct, frozen=True):
    """The operation IDs with which the coordinators of one job write the job's own tags."""

    session: str

    @classmethod
    def of(cls, record: JobRecord) -> Fence:
        """Return a job's fence. A later job with the same name has a different fence."""
        return cls(f"coordinator/{record.submitted!r}")

    def op_id(self, number: int = 1) -> tuple[str, int]:
        """Return the ID of the job's first write to a tag, or of a later write."""
        return self.session, number

    async def write(self, change: Callable[..., Awaitable[object]], number: int = 1) -> None:
        """Call `change` with an `op_id`, for a write that the job repeats until it succeeds."""
        try:
            await change(op_id=self.op_id(number))
        except Denied, Limit:
            # A tag repeats its refusal of an ID even after the cause is gone, so the job could
            # never end. The write without an ID is not fenced, which is the smaller harm.
            await change(op_id=None)

    async def delete(self, tags: Tags, name: str) -> None:
        """Delete a tag for good, even if a former coordinator's write has not arrived yet."""
        # This uses up the ID. If the write has already used it, the tag ignores this deletion.
        await tags.delete(name, now=True, op_id=self.op_id())
        await tags.delete(name, now=True)
