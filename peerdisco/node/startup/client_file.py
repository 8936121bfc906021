"""Keeps a valid connection string in the file `identity/client` while a node runs.

A node whose client port is not on loopback requires a token even from local programs, which read
the token from this file (see `host/own_client.py`).
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from peerdisco.host import own_client
from peerdisco.security.tokens import grant_in
from peerdisco_common.addresses import is_loopback

if TYPE_CHECKING:
    from peerdisco.node.assembly import Node

RENEW_AFTER_S = 86400.0
"""The token is renewed at this age, so that a reader gets a token that is far from expiring."""
CHECK_INTERVAL_S = 2.0

logger = logging.getLogger(__name__)


@contextmanager
def maintain_client_file(root: Path) -> Iterator[Callable[[Node], None]]:
    """Yield a callback that saves a connection string for local programs in a file.

    Call the callback once the node is ready. It may raise OSError. The access token in the file is
    then renewed until the `with` block ends.
    """
    with ExitStack() as stack:

        def start(node: Node) -> None:
            if not is_loopback(node.config.http_host):
                client = node.invitations.client_string()
                own_client.save(root, client)
                renewing = asyncio.create_task(_renew(node, root, client))  # noqa: TID251 - a group would wrap the node's errors
                stack.callback(renewing.cancel)
                stack.enter_context(own_client.link_from_home(root, node.config.http_port))

        yield start


async def _renew(node: Node, root: Path, client: str) -> None:
    """Keep the access token in the saved connection string valid, until cancelled.

    The token is replaced whenever it is old or has been revoked. The addresses follow the members.
    """
    verify = node.access.policy().verify
    now = node.access.wall_time
    issued_at = now()
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        is_due = now() > issued_at + RENEW_AFTER_S or not verify(client)
        current = node.invitations.client_string("" if is_due else grant_in(client))
        if current == client:
            continue
        try:
            own_client.save(root, current)
        except OSError as error:
            logger.warning("client_string_not_renewed error=%s", error)
            continue
        client = current
        if is_due:
            issued_at = now()
