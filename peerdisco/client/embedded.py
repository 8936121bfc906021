"""A one-node cluster inside the client's process, for programs that find no other or ask for it.

The node has its own thread, its own event loop and a temporary data directory; it is stopped, and
its data deleted, when the process exits. It survives no failure, and prints a notice at its start.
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
