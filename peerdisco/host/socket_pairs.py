"""Creates the sockets through which the daemon talks to its child processes."""

import os
import socket


def connect_to_child() -> tuple[socket.socket, socket.socket]:
    """Return the daemon's end of a socket pair, and the child's end, which blocks.

    A program that starts an embedded node may use gevent, which makes all sockets non-blocking.
    """
    ours, theirs = socket.socketpair()
    os.set_blocking(theirs.fileno(), True)
    return ours, theirs
