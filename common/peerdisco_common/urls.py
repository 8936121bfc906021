"""The URLs of inputs and results, and the names of the tags that belong to a job.

Pure: it does no I/O and reads no clock.

| URL | names |
|---|---|
| `blob:b3-...` | a blob, by its hash |
| `tag://NAME` | the entries of a tag; `tag://USER:TOKEN@HOST/NAME` carries a token, as in Disco |
| `raw://TEXT` | the percent-encoded text itself |
| `file://PATH`, `http://...`, `https://...` | a file on the reader's machine, or on the web |
| `job://DIGEST@NODE/JOB/STAGE/TASK/LABEL` | one version of a kept output, wherever it is now |
| `segment://NODE/PATH` | a kept output on one node; only tasks of its job see these |
| `disco://HOST/...`, `dir://HOST/...` | Disco's names of a file, and of an index of outputs |
| `text:TEXT` | a tag entry that is plain text instead of a URL, which Disco allows |

Any other scheme is opened by fsspec or by a function of the job.
"""

import re
from urllib.parse import quote, unquote

from peerdisco_common.local_paths import from_url_path, is_windows, with_slashes

BLOB = "blob:"
TAG = "tag://"
RAW = "raw://"
FILE = "file://"
HTTP = "http://"
HTTPS = "https://"
JOB = "job://"
SEGMENT = "segment://"
DISCO = "disco://"
DIR = "dir://"
TEXT = "text:"
WEB = (HTTP, HTTPS)
READ_BY_NODES = (BLOB, TAG, RAW, FILE, *WEB, JOB, DISCO, DIR)
S3 = ("s3", "s3a")
AZURE = ("abfs", "abfss", "az")
OBJECT_STORES = (*S3, "gs", "gcs", *AZURE)
"""The URL schemes of the object stores that fsspec opens."""

HIDDEN_URL = f"{BLOB}b3-{'0' * 64}"
"""Replaces a blob that a read-only token cannot read, so that it is not taken to be empty."""

FILE_VERSION = "?peerdisco-version="
"""Precedes the version that a `file://` input must have. Only an embedded node receives this."""

JOB_TAG = "disco:job:"
"""The prefix of the tags that archive ended jobs."""
RESULTS_TAG = "disco:results:"
"""The prefix of the tags that list the results of jobs with `save=True`."""
INPUT_TAG = "disco:input:"
"""The prefix of the tags with the files that a client pushed for a job."""
PINNED_INPUTS_TAG = "disco:inputs:"
"""The prefix of the tags that keep a running job's input blobs from garbage collection."""
CLEANED_TAG = "disco:cleaned:"
"""The prefix of the tags that hide a job from Disco's REST API."""
OOB_TAG = JOB_TAG + "oob:"
"""The prefix of the tags with the values that Disco's programs keep with `save_oob`."""
DISCO_RESULTS_TAG = JOB_TAG + "results:"
"""The prefix of the tags of results under the name that Disco's `DDFS.job_tag` returns."""

REUSE_TAG = "disco:job-reuse:"
"""The prefix of the tags with outputs that are cached, or kept for resuming a job. It must sort
between `INPUT_TAG` and `JOB_TAG`, because the web UI skips that range of names.
"""
RUN_TAG = "disco:job-run:"
"""The prefix of the tags with the journals and the output of runs. It sorts like `REUSE_TAG`."""
SCHEDULE_TAG = "disco:job-schedule:"
"""The prefix of the tags with the programs of schedules. It sorts like `REUSE_TAG`."""

# On Windows, `c://data` is a path.
_SCHEME = re.compile(r"[a-z][a-z0-9+.\-]+://" if is_windows() else r"[a-z][a-z0-9+.\-]*://")
_URL = re.compile(r"[a-z][a-z0-9+.\-]*:.")
_WEB_LOGIN = re.compile(r'(https?://)[^/?#\s"]+@', re.IGNORECASE)


def mask_web_logins(text: str) -> str:
    """Replace the logins of the `http(s)://` URLs in a message with `***`."""
    return _WEB_LOGIN.sub(r"\1***@", text)


def is_internal_tag(tag: str) -> bool:
    """Return True if the tag is one that peerdisco itself manages, such as a job's archive."""
    prefixes = (JOB_TAG, RESULTS_TAG, INPUT_TAG, PINNED_INPUTS_TAG, CLEANED_TAG, REUSE_TAG, RUN_TAG)
    return tag.startswith((*prefixes, SCHEDULE_TAG))


def lists_code(tag: str) -> bool:
    """Return True if a tag may contain executable code, such as a serialized job or its wheels."""
    is_beside = tag.startswith((OOB_TAG, DISCO_RESULTS_TAG))
    prefixes = (JOB_TAG, INPUT_TAG, PINNED_INPUTS_TAG, RUN_TAG, SCHEDULE_TAG)
    return tag.startswith(prefixes) and not is_beside


def has_scheme(text: str) -> bool:
    """Return True if the string is a URL, rather than a path or a bare tag name."""
    return text.startswith(BLOB + "b3-") or _SCHEME.match(text) is not None


def is_foreign(text: str) -> bool:
    """Return True for a URL that nodes cannot read themselves.

    A library or the job's own code must open such a URL.
    """
    return _SCHEME.match(text) is not None and not text.startswith(READ_BY_NODES)


def split_chain(url: str) -> tuple[str, str, str]:
    """Split `URL::ARCHIVE` into (URL, separator, archive), like `str.partition`.

    If there is no archive, the separator and the archive are empty.

    URLs of object stores and local files are never split, because their names may contain `::`.
    """
    is_whole = url.partition("://")[0] in (*OBJECT_STORES, "file")
    return (url, "", "") if is_whole else url.partition("::")


def blob_url(blob: str) -> str:
    """The URL of the blob with this id."""
    return BLOB + blob


def blob_id(url: str) -> str:
    """The id in a blob's URL."""
    return url.removeprefix(BLOB)


def is_blob_id(text: str) -> bool:
    """Return True if a string has the form of a blob's ID."""
    return re.fullmatch("b3-[0-9a-f]{64}", text) is not None


def tag_url(name: str) -> str:
    """The URL of a tag."""
    return TAG + name


def tag_name(url: str) -> str:
    """The name in a tag's URL; a bare name is returned as it is."""
    return url.removeprefix(TAG)


def raw_url(text: str) -> str:
    """Return a `raw://` URL that contains the string."""
    return RAW + quote(text, safe="")


def raw_text(url: str) -> str:
    """Return the string that a `raw://` URL contains."""
    return unquote(url.removeprefix(RAW))


def file_path(url: str) -> str:
    """The path in a `file://` URL."""
    return from_url_path(unquote(url.removeprefix(FILE).partition(FILE_VERSION)[0]))


def file_url(path: str) -> str:
    """The URL of an absolute path. Raises UnicodeError if the path is not valid UTF-8."""
    return f"{FILE}/{quote(with_slashes(path).removeprefix('/'), safe='/=:')}"


def split_token(url: str) -> tuple[str, str | None]:
    """Split a tag URL into the URL without its access token, and the token or None.

    Every user of a cluster can read every job, so a token must never be stored in a job.
    """
    if not url.startswith(TAG):
        return url, None
    place, _, name = tag_name(url).rpartition("/")
    if "@" not in place:
        return url, None
    user, colon, token = place.rpartition("@")[0].partition(":")
    return TAG + name, token if colon else user


def wrap_text(text: str) -> str:
    """Convert any string to a URL that a tag can hold. A URL is returned unchanged."""
    # A string that starts with `text:` is wrapped too, or `unwrap_text` would strip its prefix.
    return text if _URL.match(text) and not text.startswith(TEXT) else TEXT + text


def unwrap_text(url: str) -> str:
    """Return the original string from a URL that `wrap_text` has returned."""
    return url.removeprefix(TEXT)
