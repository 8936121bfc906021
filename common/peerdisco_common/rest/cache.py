"""The JSON messages of the REST API about cached task outputs.

See `messages.py` for the rules that all messages follow. Pure: it does no I/O and reads no clock.
"""

import enum

from peerdisco_common.rest.messages import View


class KeptFor(enum.StrEnum):
    """Whether stored task outputs are kept for the job option `cache` or for `resume`."""

    CACHE = "cache"
    RESUME = "resume"


class CachedStage(View, frozen=True, kw_only=True):
    """The stored outputs of one stage, with one entry for each task.

    Attributes:
        jobs: For a cache, the name that its jobs share, without a timestamp. For outputs that are
            kept for resuming, the full name of the failed job.
        bytes: The size of the outputs, without replicas.
        used_at: When any of the entries was last used.
        expires_at: When the last entry expires, unless it is used again.
        error: Why the entries cannot be read, in which case all figures are 0.
    """

    jobs: tuple[str, ...]
    stage: str
    kept_for: KeptFor
    owner: str
    tag: str
    entries: int = 0
    bytes: int = 0
    used_at: float = 0.0
    expires_at: float = 0.0
    error: str = ""


class CacheList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/cache`. `incomplete` is true if some nodes did not respond."""

    stages: tuple[CachedStage, ...]
    incomplete: bool = False


class Dropped(View, frozen=True, kw_only=True):
    """The response to `DELETE /api/v1/cache`: what this request has removed."""

    stages: int = 0
    entries: int = 0
    bytes: int = 0
