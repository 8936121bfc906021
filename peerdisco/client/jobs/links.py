"""Builds links from a notebook to a job's page in the web UI."""

from urllib.parse import quote

from peerdisco.client.cluster import Cluster
from peerdisco_common.addresses import format_address


def link_to_job(text: str, job: str, host: object) -> str:
    """Return `text` as HTML, linked to the job's page in the web UI if `host` is a cluster.

    The link contains no token, because notebooks are saved and shared. The page asks for a login.
    """
    from html import escape

    if not isinstance(host, Cluster) or "@" not in job:  # it ran here, or was not submitted
        return escape(text)
    scheme = "https" if host.session.target.fingerprint else "http"
    url = f"{scheme}://{format_address(host.session.addresses[0])}/jobs/{quote(job, safe='@:')}"
    return f'<a href="{escape(url)}" target="_blank" rel="noopener">{escape(text)}</a>'
