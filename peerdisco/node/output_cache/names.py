"""Builds the names of the tags that hold cached outputs and the outputs of failed jobs.

Pure: it does no I/O and reads no clock.
"""

from blake3 import blake3

from peerdisco.messages import Cut, JobSpec
from peerdisco_common.codec import decode, encode
from peerdisco_common.urls import REUSE_TAG

CACHE_TAG = REUSE_TAG + "cache:"
PROTECTED_CACHE_TAG = CACHE_TAG + "protected:"
"""The prefix for caches of jobs that read protected tags. Only nodes may read these caches."""
RESUME_TAG = REUSE_TAG + "resume:"
HASH_BYTES = 16
CUTS = "cuts"
"""The attribute of a first stage's cache that records how a resuming job split files and keys. A
resuming job splits them as the failed job did. Later jobs must do the same, or their tasks would
not match the cached ones."""


def cache_tag(spec: JobSpec, stage: int) -> str:
    """Return the name of the tag that stores a stage's cached outputs.

    Jobs share that tag if they have the same owner, and their stages have the same fingerprint.
    """
    assert spec.reuse is not None
    is_last = stage == len(spec.stages) - 1
    name = hash_parts(spec.owner, spec.reuse.recipes[stage].key, stage, is_last)
    return (PROTECTED_CACHE_TAG if spec.protected_tags else CACHE_TAG) + name


def cuts_text(spec: JobSpec) -> str:
    """Encode a job's partition count, and how its input files are divided among tasks.

    The string is stored in the cache tag's attribute `CUTS`.
    """
    assert spec.reuse is not None
    return encode((spec.reuse.labels, spec.cuts)).hex()


def labels_and_cuts(text: str) -> tuple[int, tuple[Cut, ...]]:
    """Decode a job's partition count, and how its input files are divided among tasks.

    `text` is the value of the cache tag's attribute `CUTS`. Raises ValueError or BadMessage if it
    is invalid.
    """
    return decode(bytes.fromhex(text), tuple[int, tuple[Cut, ...]])


def resume_tag(job: str, stage: int) -> str:
    """Return the name of the tag that keeps a stage's outputs after a job fails or is killed.

    A later job can resume from those outputs.
    """
    return f"{RESUME_TAG}{job}:{stage}"


def plain_name(job: str) -> str:
    """Return the name that the user gave to a job, without its unique suffix."""
    return job.partition("@")[0]


def hash_parts(*parts: object) -> str:
    """Return a short hash of the given values, for use in a name."""
    return blake3(encode(parts)).hexdigest(HASH_BYTES)
