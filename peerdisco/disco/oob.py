"""Out-of-band results, which are values that a job stores apart from its output.

Tasks store them with `put`, and programs save them in a tag.
"""

from io import BytesIO

from peerdisco.client import DDFS, Job
from peerdisco.client.errors import NotFound
from peerdisco.client.resolve import Peer
from peerdisco.client.storage.entries import name_in


def save(peer: Peer, job: str, key: str, value: bytes, token: str | None = None) -> None:
    """Save a value in the job's tag, which is deleted when the job is purged."""
    DDFS(peer).push(DDFS.job_oob(job), [(BytesIO(value), key)], delayed=True, token=token)


def keys(job: Job) -> list[str]:
    """List a job's side result keys: first the keys from `save`, then the keys from tasks."""
    saved = map(name_in, DDFS(job.cluster).blobs(DDFS.job_oob(job.name)))
    return list(dict.fromkeys([*saved, *job.oob_list()]))


def load(job: Job, key: str) -> bytes | None:
    """Return a job's side result for `key`, or None. A value from `save` overrides a task's."""
    files = DDFS(job.cluster)
    tag = DDFS.job_oob(job.name)
    name = DDFS.safe_name(key)
    if files.blobs(tag):
        for file in files.pull(tag, lambda blob: blob == name):
            return bytes(file.read())
    try:
        return job.oob_get(key)
    except NotFound:
        if key in job.oob_list():  # `oob_list` raises if the job does not exist
            raise
        return None
