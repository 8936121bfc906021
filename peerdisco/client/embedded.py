"""Starts a one-node cluster inside the client's process, on request or if no other is found.

The node has its own thread, its own event loop and a temporary data directory. When the process
exits, the node stops and its data is deleted. It has no fault tolerance, and prints a notice when
it starts.
"""

from __future__ import annotations

import sys

from peerdisco.client.transport.forking import at_exit
from peerdisco.node.startup.platforms import require_node_platform
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.garbage import paused_collection


def start(*, is_asked_for: bool = False) -> Address:
    """Start the node and return its HTTP address. Raises PeerdiscoError if it fails to start."""
    require_node_platform("an embedded node")
    # Importing the daemon loads the whole product; programs that use a cluster never do.
    with paused_collection():
        from peerdisco.node.startup.daemon import start_embedded

        node = start_embedded()
    at_exit(node.close)
    why = "" if is_asked_for else "PEERDISCO is not set and this machine runs no node; "
    sys.stderr.write(
        f"peerdisco: {why}started an "
        f"embedded node at http://{format_address(node.http_address)}, which stops when "
        "this program exits\n"
    )
    return node.http_address
