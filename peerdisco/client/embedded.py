"""A one-node cluster inside the client's process, for programs that find no other.

The node has its own thread, its own event loop and a temporary data directory; it is stopped, and
its data deleted, when the process exits. It survives no failure, and prints a notice at its start.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
from collections.abc import Callable

from peerdisco.addresses import Address, format_address
from peerdisco.daemon.platforms import require_node_platform


def start() -> Address:
    """Start the node and return its HTTP address. Raises PeerdiscoError if it fails to start."""
    require_node_platform("an embedded node")
    # Importing the daemon loads the whole product; programs that use a cluster never do.
    from peerdisco.daemon.daemon import start_embedded

    node = start_embedded()
    _at_exit(node.close)
    sys.stderr.write(
        "peerdisco: PEERDISCO is not set and this machine runs no node; started an "
        f"embedded node at http://{format_address(node.http_address)}, which stops when "
        "this program exits\n"
    )
    return node.http_address


def _at_exit(close: Callable[[], object]) -> None:
    """Call `close` when the program ends, while the node's threads can still run.

    `atexit` is too late: thread pools refuse work by then. The hook that they use themselves is
    private; without it the node stops abruptly, which is harmless: its data is deleted anyway.
    """
    process = os.getpid()

    def close_own() -> None:
        if os.getpid() == process:  # a forked child ends too, and the data is its parent's
            close()

    register = getattr(threading, "_register_atexit", atexit.register)
    register(close_own)
