"""Generates job names, and the names of a job's owner and input tag."""

import getpass
import os
import re
import secrets
import socket
import time

from peerdisco.client.errors import BadJob
from peerdisco.client.steps.current import current_attempt
from peerdisco.spec.job_names import job_name
from peerdisco_common import urls

_PREFIX = re.compile(r"[A-Za-z0-9_\-]{1,100}")


class DefaultName(str):
    """The prefix of a job's name, which a command has chosen because the user gave none."""

    __slots__ = ()


def unique_job_name(prefix: str) -> str:
    """Return `<prefix>@<hex>:<hex>:<hex>`: the time, as in Disco, and a random suffix.

    The name identifies the submission, so a retry at any node never creates a second job.
    """
    if _PREFIX.fullmatch(prefix) is None:
        raise BadJob(f"invalid job name {prefix!r}: use 1-100 characters from A-Z a-z 0-9 _ -")
    return job_name(prefix, time.time_ns() / 1e9, secrets.token_bytes)


def default_owner() -> str:
    """Return the owner of a job that has no `owner` option."""
    return os.environ.get("DISCO_JOB_OWNER") or owner()


def owner() -> str:
    """Return `user@host` for this process, or the owner of the run that the process belongs to."""
    if attempt := current_attempt():
        return attempt.owner
    try:
        user = getpass.getuser()
    except ImportError, OSError, KeyError:  # no such user, as in many containers, or on Windows
        user = "unknown"
    name = f"{user}@{socket.gethostname()}"
    return "".join(char if char.isprintable() else "?" for char in name)  # a host may have any name


def input_tag(job: str) -> str:
    """Return the name of the tag that holds the files uploaded for a job."""
    return urls.INPUT_TAG + job
