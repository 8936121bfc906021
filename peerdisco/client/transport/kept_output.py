"""An output that a job keeps on a node, as a binary file that survives the death of that node.

The job makes a lost output again. Its URL names one version, so the copy continues where the first
ended, to the byte; if the job has made another version, reading fails with that cause.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from peerdisco.client.errors import Unavailable
from peerdisco.client.transport.remote_file import RemoteFile
from peerdisco_webui.job_messages import OutputView

if TYPE_CHECKING:
    from peerdisco.client.transport.session import Session

MADE_AGAIN_S_MAX = 3600.0
"""How long a reader waits for a job to make a lost output again."""
CHECK_TIMEOUT_S = 600.0
"""For a node to find an output, and to read all of it for its checksum."""
PAUSE_S = 0.25


def open_kept(session: Session, url: str) -> RemoteFile:
    """Open a `job://` URL. Raises NotFound when its bytes cannot be had again, and Unavailable."""
    has_version = "@" in url.partition("://")[2].partition("/")[0]
    find_again = (lambda: _find(session, url)) if has_version else None
    return RemoteFile(session, _find(session, url), url, find_again=find_again)


def _find(session: Session, url: str) -> str:
    """The path of an output's bytes, once it can be read."""
    query, deadline = {"url": url, "pending": 1}, time.monotonic() + MADE_AGAIN_S_MAX
    while time.monotonic() < deadline:
        found = session.call(
            "GET", "/api/v1/outputs", OutputView, query=query, timeout_s=CHECK_TIMEOUT_S
        )
        if found.path:
            return found.path
        time.sleep(PAUSE_S)  # noqa: TID251 - a client, not a node
    raise Unavailable(
        f"{url} is lost, and its job has not made it again within {MADE_AGAIN_S_MAX:.0f} s: see "
        "the job's events, and read it again later"
    )
