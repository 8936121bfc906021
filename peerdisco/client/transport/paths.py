"""The paths of things in the REST API, whatever they are called."""

from __future__ import annotations

from urllib.parse import quote


def node_path(name: str) -> str:
    """Of a node."""
    return f"/api/v1/nodes/{quote(name, safe='')}"


def job_path(name: str) -> str:
    """Of a job."""
    return f"/api/v1/jobs/{quote(name, safe='')}"


def blob_path(blob: str) -> str:
    """Of a blob."""
    return f"/api/v1/blobs/{quote(blob, safe='')}"


def raft_path(name: str) -> str:
    """Of a Raft group."""
    return f"/api/v1/raft/{quote(name, safe='')}"


def tag_path(name: str) -> str:
    """Of a tag."""
    return f"/api/v1/tags/{quote(name, safe='')}"


def attribute_path(name: str, key: str) -> str:
    """Of an attribute of a tag."""
    return f"{tag_path(name)}/attributes/{quote(key, safe='')}"
