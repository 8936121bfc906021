"""The links from a notebook to the pages of jobs."""

from __future__ import annotations

from urllib.parse import quote

from peerdisco.client.cluster import Cluster
from peerdisco_common.addresses import format_address


def linked(text: str, job: str, host: object) -> str:
    """A text as HTML, which links to the page of a job if its `host` is a cluster.

    The link has no token, since notebooks are saved and passed on; a page asks for a login.
    """
    from html import escape

    if not isinstance(host, Cluster) or "@" not in job:  # it ran here, or was not submitted
        return escape(text)
    scheme = "https" if host.session.target.fingerprint else "http"
    url = f"{scheme}://{format_address(host.session.addresses[0])}/jobs/{quote(job, safe='@:')}"
    return f'<a href="{escape(url)}" target="_blank" rel="noopener">{escape(text)}</a>'
