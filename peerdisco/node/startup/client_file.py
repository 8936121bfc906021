"""Keeps `identity/client` valid while a node with an open port runs; see `host/own_client.py`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from peerdisco.host import own_client
from peerdisco_common.addresses import is_loopback

if TYPE_CHECKING:
    from peerdisco.node.node import Node

RENEW_AFTER_S = 86400.0
"""The token is renewed at this age, so a reader gets one with nearly its whole life ahead."""
CHECK_INTERVAL_S = 10.0

logger = logging.getLogger(__name__)


@contextmanager
def client_file(root: Path) -> Iterator[Callable[[Node], None]]:
    """Yield a callback for the ready node that writes and renews the file, or raises OSError."""
    with ExitStack() as stack:

        def start(node: Node) -> None:
            if not is_loopback(node.config.http_host):
                client = _write(node, root)
                renewing = asyncio.create_task(_renew(node, root, client))  # noqa: TID251 - a group would wrap the node's errors
                stack.callback(renewing.cancel)
                stack.enter_context(own_client.linked(root, node.config.http_port))

        yield start


def _write(node: Node, root: Path) -> str:
    client = node.client_string()
    own_client.save(root, client)
    return client


async def _renew(node: Node, root: Path, client: str) -> None:
    """Replace the token when it is old, or was revoked."""
    verify, now = node.access.policy().verify, node.access.wall_time
    written_at = now()
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        if now() > written_at + RENEW_AFTER_S or not verify(client):
            try:
                client, written_at = _write(node, root), now()
            except OSError as error:
                logger.warning("client_string_not_renewed error=%s", error)
