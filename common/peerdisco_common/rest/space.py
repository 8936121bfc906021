"""The JSON messages of the REST API about the tree of tags and the retention of jobs."""

import enum

from peerdisco_common.rest.messages import View


class TreeOrder(enum.StrEnum):
    """How the rows in the tree of tag names are sorted: largest first, or by name."""

    SIZE = "size"
    NAME = "name"


class TreeRow(View, frozen=True, kw_only=True):
    """A row in the tree of tags: a tag, or a folder, which is a name prefix that ends with `:`.

    Attributes:
        bytes: The total size of the row's distinct blobs, without replicas. A blob that several
            rows share is counted in each of them.
    """

    name: str
    is_folder: bool
    tags: int
    bytes: int


class TagChange(View, frozen=True, kw_only=True):
    """A change to a tag, made `age_s` seconds ago. It also records whether the tag still exists."""

    name: str
    exists: bool
    age_s: float


class TreePage(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/usage/tree`: the tags and folders directly below a prefix.

    The sizes come from a scan of the tags, which runs in the background.

    Attributes:
        total: The number of rows on all pages.
        next: Pass as `first` for the next page; -1 at the end.
        tags: The number of tags that begin with the prefix.
        bytes: The size of the distinct blobs in the tags with the prefix.
        unknown: How many blobs have a size that no responding node knows.
        age_s: The seconds since the scan that produced this page began. It is null until a scan has
            finished.
        tags_read: How many tags the current scan has read, or null if no scan is running. Repeat
            the request to keep the scan going.
        problem: Why the latest scan failed. The page then comes from an earlier scan.
        changed: The latest changes to tags with the prefix since the scan began, oldest first. Only
            changes made through this node are listed.
    """

    prefix: str
    rows: tuple[TreeRow, ...] = ()
    total: int = 0
    next: int = -1
    tags: int = 0
    bytes: int = 0
    unknown: int = 0
    age_s: float | None = None
    tags_read: int | None = None
    problem: str = ""
    changed: tuple[TagChange, ...] = ()


class RetentionPolicy(View, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The limits on how long and how many finished jobs are kept.

    This is the body of `PUT /api/v1/retention`. A job is purged when it exceeds either limit.

    Attributes:
        max_age_s: How long a job stays after its end; null for no limit.
        max_jobs: How many ended jobs stay; null for no limit.
    """

    max_age_s: float | None = None
    max_jobs: int | None = None


class RetentionView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/retention`.

    It contains the retention policy and the outcome of the latest sweep (check for jobs to purge).

    Attributes:
        swept_at: When the latest sweep ran; 0 if there was none since the policy was set.
        spared: How many jobs the sweep kept because other jobs need them.
        problem: Why the sweep ended early; empty if it did not.
    """

    max_age_s: float | None = None
    max_jobs: int | None = None
    swept_at: float = 0.0
    purged: int = 0
    spared: int = 0
    problem: str = ""


PURGES_MAX = 64
"""The most jobs that are purged together, as in one `POST /api/v1/purges`."""


class JobNames(View, frozen=True, kw_only=True):
    """A list of jobs to purge: the body of `POST /api/v1/purges` and `/api/v1/retention/needed`."""

    jobs: tuple[str, ...]


class NeededJobs(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/retention/needed`: the jobs still in use, with reasons."""

    reasons: dict[str, str]
