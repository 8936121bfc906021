"""Names: of jobs, which the client makes unique, of what belongs to a job, and URLs."""

from __future__ import annotations

import getpass
import os
import re
import secrets
import socket
import time
from urllib.parse import urlsplit

from peerdisco.client.errors import BadJob

_PREFIX = re.compile(r"[A-Za-z0-9_\-]{1,100}")
_SCHEME = re.compile(r"[a-z][a-z0-9+.\-]*://")
BLOB_SCHEME = "blob:"
JOB_SCHEME = "job://"
TAG_SCHEME = "tag://"
NODE_SCHEMES = ("http", "https", "file", "raw", "tag", "job", "disco", "dir")
"""Nodes read these, and blobs; the others are opened by workers."""
DISCO_PORT = "8989"
"""Where Disco's nodes listen, unless the environment has DISCO_PORT."""


def unique_job_name(prefix: str) -> str:
    """`<prefix>@<hex>:<hex>:<hex>`: the time of submission, as in Disco, and then chance.

    The name is the identity of the submission: sending it again, anywhere, is the same job.
    """
    if _PREFIX.fullmatch(prefix) is None:
        raise BadJob(f"invalid job name {prefix!r}: use 1-100 characters from A-Z a-z 0-9 _ -")
    seconds, fraction = divmod(time.time_ns(), 10**9)
    mega, seconds = divmod(seconds, 10**6)
    return f"{prefix}@{mega:x}:{seconds:x}:{fraction // 1000:x}{secrets.token_hex(4)}"


def owner() -> str:
    """`user@host` of this process."""
    try:
        user = getpass.getuser()
    except (OSError, KeyError):  # no such user in the passwd file, as in many containers
        user = "unknown"
    name = f"{user}@{socket.gethostname()}"
    return "".join(one if one.isprintable() else "?" for one in name)  # a host may have any name


def input_tag(job: str) -> str:
    """The tag that holds the files which the client pushed for a job."""
    return f"disco:input:{job}"


def is_foreign(text: str) -> bool:
    """Whether a name is a URL that a library or a function of the job has to open."""
    scheme, found, _ = text.partition("://")
    return bool(found) and _SCHEME.match(text) is not None and scheme not in NODE_SCHEMES


def has_scheme(text: str) -> bool:
    """Whether a name says by itself where it lives."""
    return text.startswith(BLOB_SCHEME + "b3-") or _SCHEME.match(text) is not None


def served(url: str) -> str:
    """The URL under which Disco's nodes serve a file of theirs; any other URL as it is."""
    if not url.startswith(("dir://", "disco://")):
        return url
    parts = urlsplit(url)
    port = "" if parts.port else f":{os.environ.get('DISCO_PORT', DISCO_PORT)}"
    return f"http://{parts.netloc}{port}{parts.path}"
