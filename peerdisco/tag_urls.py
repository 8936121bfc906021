"""Tokens in the URLs of tags: `tag://USER:TOKEN@HOST/NAME`, as in Disco. Pure.

Every user of a cluster can read every job, so no such URL may enter one. Whoever makes a job's pack
reads the tag with the token: `client/jobs/inputs.py`, and `api/submissions.py` for jobs in JSON.
"""

from __future__ import annotations

TAG = "tag://"


def split_token(url: str) -> tuple[str, str | None]:
    """A URL without the token of a tag, and that token; None if it has none."""
    if not url.startswith(TAG):
        return url, None
    place, _, name = url.removeprefix(TAG).rpartition("/")
    if "@" not in place:
        return url, None
    user, colon, token = place.rpartition("@")[0].partition(":")
    return TAG + name, token if colon else user
