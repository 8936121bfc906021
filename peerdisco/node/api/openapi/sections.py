"""The parts of the OpenAPI description that concern more than one operation."""

from typing import NamedTuple

from peerdisco.node.api.cluster.activity import ActivityApi
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.cluster.deployments import DeploymentsApi
from peerdisco.node.api.cluster.installer import InstallerApi
from peerdisco.node.api.cluster.metrics import MetricsApi
from peerdisco.node.api.cluster.nodes import NodesApi
from peerdisco.node.api.cluster.raft import RaftApi
from peerdisco.node.api.cluster.recovery import RecoveryApi
from peerdisco.node.api.cluster.schedules import SchedulesApi
from peerdisco.node.api.cluster.secrets import SecretsApi
from peerdisco.node.api.cluster.settings import SettingsApi
from peerdisco.node.api.cluster.tokens import TokensApi
from peerdisco.node.api.cluster.webhook import WebhookApi
from peerdisco.node.api.exports import ExportsApi
from peerdisco.node.api.jobs.bad_records import BadRecordsApi
from peerdisco.node.api.jobs.cache import CacheApi
from peerdisco.node.api.jobs.items import ItemsApi
from peerdisco.node.api.jobs.job_details import JobDetailsApi
from peerdisco.node.api.jobs.jobs import JobsApi
from peerdisco.node.api.jobs.outputs import OutputsApi
from peerdisco.node.api.jobs.rerun import RerunApi
from peerdisco.node.api.jobs.runs import RunsApi
from peerdisco.node.api.jobs.tasks import TasksApi
from peerdisco.node.api.storage.batches import BatchesApi
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.files import FilesApi
from peerdisco.node.api.storage.space import SpaceApi
from peerdisco.node.api.storage.tag_routes import TagRoutes
from peerdisco.node.api.storage.upkeep import StorageApi
from peerdisco_common.rest.messages import TagTokenKind
from peerdisco_webui.http.parameters import Count
from peerdisco_webui.logins import Logins

RULES = """\
- Send the whole output of `peerdisco token create` as a bearer token, or as the password of Basic
  authentication. On a loopback port, root and the node's own user need no token.
- A read-only token receives status 403 from the operations that need full access, and from reads
  that would reveal a job's code. Its responses omit the text that a job's code has produced.
- To prevent cross-site request forgery, every write requires a JSON content type or the header
  `X-Peerdisco: 1`.
- Errors use the content type `application/problem+json`, and contain a readable message.
- Blobs are stored exactly as sent, regardless of `Content-Encoding`. JSON bodies may use the gzip
  or deflate encoding. A value that is no registered coding, such as `UTF-8`, is ignored.
- The server checks access before it decompresses a body or sends `100 Continue`. It may close the
  connection after responding to an upload of 1 MiB or larger.
- Unless a field says otherwise, times are seconds since the epoch, sizes are bytes, and -1 means
  unknown. Later releases may add fields and enumeration values."""

_JOBS = """\
Credentials in URLs are replaced with `***` in descriptions, error groups and job listings. For
read-only tokens, credentials are also masked in a job's status, tasks and events."""

_TAGS = """\
A change that returns a tag returns the version that it created. A retry with the same idempotency
key returns the same version, even if the tag has changed since. Without its token, a protected tag
returns status 401 with the error type `peerdisco:protected-tag`."""

_FILES = """\
A short-lived process generates previews and downloads. This process uses no slot and runs no job
code, so read-only tokens may use these routes. The `exports.*` settings limit the process.

- A whole tag can be downloaded or previewed if it contains a single file, records, unnamed blobs or
  a job's output.
- A table preview contains at most 50 rows, 40 columns and 200 characters per cell. A text preview
  contains the first 200 lines. For other files, the response identifies an image or explains why no
  preview is available. Parquet previews include `types` and `row_count`.
- Previews are cached. If a preview is not ready after `wait_s`, the response is `pending` with
  status 202, and the work continues.
- A tag of Parquet files is treated as one table, with the partition columns and the union of the
  files' schemas. The preview's `table` field lists the schema and the partitions.
- For results, records and Parquet, `format` and `columns` work as in `Records.save`.
- Other data is returned as it was stored, with chunks decompressed and concatenated. If chunks are
  missing, each contiguous range appears as a separate file, such as `lines 7 to 9 of a.csv`.
- A conversion error within the first MiB returns status 422, which a browser receives as an HTML
  page. A later error aborts the connection. Parquet type errors always return 422, because the
  records are read twice.
- Status 503 means that too many downloads are running or that a temporary result was lost. A lost
  result is recomputed only for a download whose token has full access."""


class Section(NamedTuple):
    """A group of operations, which OpenAPI calls a tag. Generated clients use it as a module."""

    name: str
    resources: tuple[type, ...]
    description: str = ""


SECTIONS = (
    Section(
        "Jobs",
        (JobsApi, JobDetailsApi, TasksApi, BadRecordsApi, RerunApi, RunsApi, ItemsApi),
        _JOBS,
    ),
    Section("Outputs", (OutputsApi, CacheApi)),
    Section("Files", (FilesApi, ExportsApi), _FILES),
    Section("Tags", (TagRoutes,), _TAGS),
    Section("Blobs", (BlobsApi, BatchesApi)),
    Section("Schedules", (SchedulesApi,)),
    Section("Monitoring", (ClusterApi, MetricsApi, ActivityApi, SettingsApi, WebhookApi)),
    Section("Nodes", (NodesApi, RaftApi, RecoveryApi)),
    Section("Deployments", (DeploymentsApi, InstallerApi)),
    Section("Storage", (StorageApi, SpaceApi)),
    Section("Access", (TokensApi, Logins, SecretsApi)),
)

PATH_PARAMETERS: dict[str, tuple[str, str, object]] = {
    "attributes": ("key", "The attribute's name.", str),
    "batches": ("first", "The number of the batch's first item.", Count),
    "blobs": ("blob", "The blob's ID.", str),
    "deployments": ("deployment", "The deployment's ID.", str),
    "files": ("file", "The file's ID or name. Encode a slash as `%2F`.", str),
    "jobs": ("job", "The job's full name.", str),
    "nodes": ("node", "The node's name or ID.", str),
    "raft": ("group", "The Raft group's name. Encode a slash as `%2F`.", str),
    "schedules": ("schedule", "The schedule's name.", str),
    "secrets": ("secret", "The secret's name.", str),
    "stages": ("stage", "The stage's number, counted from 0.", Count),
    "tags": ("tag", "The tag's name.", str),
    "tasks": ("task", "The task's number, counted from 0.", Count),
    "tokens": ("kind", "The access that the tag's token protects.", TagTokenKind),
    "uploads": ("upload", "The name from the header `X-Peerdisco-Upload`.", str),
    "versions": ("version", "The tag's version.", Count),
}
"""The name, meaning and type of a path parameter, by the segment that precedes the parameter.

Handlers call most of these `name`. In a generated client, that would clash with a query parameter.
"""

ERRORS = {
    400: "The request is invalid, so retrying will not help.",
    401: "The request lacks a valid token of the cluster, or the token of a protected tag.",
    403: "The request is not allowed, or would exceed a quota.",
    404: "Something that the request names does not exist.",
    408: "The request's body stopped arriving.",
    409: "The request conflicts with the current state.",
    412: "A condition in the headers does not hold.",
    413: "The request, or what it would store, is too large.",
    415: "The content type or the content encoding is not supported.",
    416: "The range lies outside the data.",
    422: "No node has the resources that the job needs, or the data cannot be converted.",
    500: "peerdisco has a bug. The node's log contains the details.",
    503: "The cluster is unavailable for now. A change may or may not have taken effect.",
    507: "This node's disk is full. Another node may have space.",
}
