"""The transport between authenticated nodes: calls, streams and links over HTTP.

The rest of the node uses this package through `Peers`, which offers three kinds of exchange. `call`
sends bytes and returns bytes, `fetch` returns a stream, and `push` sends a stream. Each has a
matching `serve` method that registers a handler. `Peers.links` provides one long-lived, ordered
stream of frames to each peer.

Small calls to a peer share one lasting connection (`calls.py`), and fetches share another
(`fetches.py`). Pushes and long calls are separate HTTP requests. This package knows no application
protocol: a method is a name, and a body is bytes.
Movers, the processes that copy large ranges of files, use the same port (`peerdisco/machine.py`).
"""

from peerdisco.node.peers.connections import NotServed
from peerdisco.node.peers.links import Links
from peerdisco.node.peers.service import Peers

__all__ = ["Peers", "Links", "NotServed"]
