"""The files of interrupted uploads on a real node."""

import socket
from functools import partial

from peerdisco.node.api.storage.uploads import SUSPENDED_MAX

SIZE = 40 << 20


def spools(node):
    """The node's files of incomplete blobs."""
    return list(node.root.rglob("dht/spool/*"))


def has_spools(node, count):
    return len(spools(node)) == count


def test_abandoned_uploads_leave_no_files(nodes, until):
    node = nodes("solo")

    def abandon(name, spools):
        with socket.create_connection(("127.0.0.1", node.http_port)) as client:
            head = (
                "POST /api/v1/blobs HTTP/1.1\r\nHost: localhost\r\nX-Peerdisco: 1\r\n"
                f"X-Peerdisco-Upload: {name}\r\nContent-Length: {SIZE}\r\n\r\n"
            )
            client.sendall(head.encode() + bytes(SIZE // 8))
            until(partial(has_spools, node, spools), f"{spools} spools")

    for number in range(SUSPENDED_MAX + 2):
        abandon(f"abandoned-upload-{number}", min(number, SUSPENDED_MAX) + 1)
    until(partial(has_spools, node, SUSPENDED_MAX), "the oldest are given up")
    node.kill()
    assert len(spools(node)) == SUSPENDED_MAX
    node.start()
    node.wait_ready()
    assert spools(node) == []
    abandon("abandoned-once-more", 1)
    assert node.stop() == 0
    assert spools(node) == []
