"""Starts a one-node cluster inside the client's process, on request or if no other is found.

The node has its own thread and its own event loop, and stops when the process exits. It has no
fault tolerance, and prints a notice when it starts. Next: `peerdisco/node/startup/embedded.py`.
"""

import sys

from peerdisco.client.transport.forking import at_exit
from peerdisco.node.startup.platforms import require_node_platform
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.garbage import paused_collection


def start(*, is_temporary: bool, is_asked_for: bool) -> Address:
    """Start the node and return its HTTP address. Raises PeerdiscoError if it fails to start."""
    require_node_platform("an embedded node")
    # Importing the daemon loads the whole product; programs that use a cluster never do.
    with paused_collection():
        from peerdisco.node.startup.embedded import start_lasting, start_temporary

        node = start_temporary() if is_temporary else start_lasting(is_asked_for=is_asked_for)
    at_exit(node.close)
    why = "" if is_asked_for else "PEERDISCO is not set and this machine runs no node; "
    sys.stderr.write(
        f"peerdisco: {why}started an "
        f"embedded node at http://{format_address(node.http_address)}, which stops when "
        "this program exits\n"
    )
    return node.http_address
