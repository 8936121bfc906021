"""Builds the paths, headers and query parameters of `Cluster`'s requests, and checks arguments."""

import functools
from numbers import Integral
from urllib.parse import quote

from peerdisco.client.errors import BadInput
from peerdisco.client.names import owner
from peerdisco_common.rest.messages import PROOF_HEADER, USER_HEADER, Durability

COUNT_TIMEOUT_S = 120.0
"""The timeout of requests that make the nodes count their data."""
PAGE_SIZE = 1000


def job_path(name: str) -> str:
    """Return the REST path of a job."""
    return f"/api/v1/jobs/{quote(name, safe='')}"


def tag_path(name: str) -> str:
    """Return the REST path of a tag."""
    return f"/api/v1/tags/{quote(name, safe='')}"


def attribute_path(name: str, key: str) -> str:
    """Return the REST path of one attribute of a tag."""
    return f"{tag_path(name)}/attributes/{quote(key, safe='')}"


def blob_path(blob: str) -> str:
    """Return the REST path of the blob with this ID."""
    return f"/api/v1/blobs/{quote(blob, safe='')}"


def node_path(name: str) -> str:
    """Return the REST path of the node with this name or ID."""
    return f"/api/v1/nodes/{quote(name, safe='')}"


def raft_path(name: str) -> str:
    """Return the REST path of a Raft group."""
    return f"/api/v1/raft/{quote(name, safe='')}"


@functools.cache
def own_user_header() -> dict[str, str]:
    """Return the header that names this process's user and host; cached to save system calls."""
    return {USER_HEADER: quote(owner(), safe="@")}


def user_header(user: str) -> dict[str, str]:
    """Return the header that names `user` as the sender, or no header if `user` is empty."""
    return {USER_HEADER: quote(user, safe="@")} if user else {}


def token_header(token: str | None) -> dict[str, str]:
    """Return the header that carries a tag's token, or no header if `token` is None."""
    return {} if token is None else {PROOF_HEADER: quote(token, safe="", errors="surrogatepass")}


def without_none(**values: object) -> dict[str, object]:
    """Return the keyword arguments that are not None, for use as query parameters."""
    return {name: value for name, value in values.items() if value is not None}


def check_version(version: object) -> int:
    """Return a tag's version as an int. Raises BadInput unless it is a positive integer."""
    if isinstance(version, bool) or not isinstance(version, Integral) or int(version) < 1:
        raise BadInput(f"invalid version {version!r}: use a number from the tag's history")
    return int(version)


def check_durability(durability: str | None) -> None:
    """Raise BadInput if `durability` is not a known durability level."""
    if durability is not None and durability not in list(Durability):
        raise BadInput(f"invalid durability {durability!r}: use {', '.join(Durability)}")
