"""Compares a job's written parts with a single saved file."""

from peerdisco.client.storage.parts import PartCache


def as_one_file(ddfs, tag):
    """What `ddfs://` reads."""
    file = PartCache(ddfs.cluster).of(list(ddfs.blobs(tag)))
    return file.read(0, file.size)
