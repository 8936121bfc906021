"""`DiscoSettings`: settings from the environment."""

import os
import re
import socket
from typing import Any, cast

from peerdisco.client.names import owner
from peerdisco.client.resolve import Peer, configured_peer, connect
from peerdisco.client.target import DEFAULT_PORT, LOCAL
from peerdisco_common.addresses import format_address
from peerdisco_common.urls import HTTP

ADDRESS = ("DISCO_MASTER_HOST", "DISCO_PORT")
"""The settings that name the master if DISCO_MASTER does not."""
DEFAULTS = {
    "DISCO_HOME": os.path.expanduser("~/disco"),
    "DISCO_ROOT": "{DISCO_HOME}/root",
    "DISCO_DATA": "{DISCO_ROOT}/data",
    "DISCO_LOG_DIR": "{DISCO_ROOT}/log",
    "DISCO_PID_DIR": "{DISCO_ROOT}/run",
    "DISCO_NAME": "disco_{DISCO_PORT}",
    "DISCO_MASTER_HOME": "{DISCO_HOME}/master",
    "DISCO_MASTER_ROOT": "{DISCO_DATA}/_{DISCO_NAME}",
    "DISCO_MASTER_CONFIG": "{DISCO_ROOT}/{DISCO_NAME}.config",
    "DISCO_WWW_ROOT": "{DISCO_MASTER_HOME}/www",
    "DDFS_ROOT": "{DISCO_ROOT}/ddfs",
    "DDFS_DATA": "{DDFS_ROOT}",
    "DDFS_PUT_PORT": DEFAULT_PORT,
    "DDFS_TAG_MIN_REPLICAS": 1,
    "DDFS_TAG_REPLICAS": 3,
    "DDFS_BLOB_REPLICAS": 3,
    "DISCO_PORT": DEFAULT_PORT,
    "DISCO_EVENTS": "",
    "DISCO_DEBUG": "off",
    "DISCO_FLAGS": "",
    "DISCO_PROFILE": "False",
    "DISCO_PROXY": "",
    "DISCO_SETTINGS": "",
    "DISCO_TEST_DISCODB": "",
    "DISCO_TEST_PORT": 9444,
    "DISCO_TEST_PROFILE": "",
    "DISCO_TEST_PURGE": "purge",
    "DDFS_READ_TOKEN": None,
    "DDFS_WRITE_TOKEN": None,
}
"""Defaults of Disco's settings; `{NAME}` is another setting. Nodes do not use the directories."""


class DiscoSettings(dict[str, Any]):
    """A dictionary of Disco settings.

    A missing key is looked up in the environment variables, and then in the built-in defaults.
    """

    def __missing__(self, name: str) -> Any:
        if name == "DISCO_MASTER":
            return master(peer_of(None, self))
        if name in os.environ:
            return os.environ[name]
        if name == "DISCO_JOB_OWNER":
            return owner()
        if name == "DISCO_USER":
            return owner().partition("@")[0]
        if name in ("DISCO_MASTER_HOST", "DISCO_TEST_HOST"):
            return _own_name()
        default = DEFAULTS[name]
        return default.format_map(self) if isinstance(default, str) else default


def master(peer: Any = None) -> str:
    """Return an address that another client can use to connect to the same cluster."""
    peer = peer_of(peer)
    if text := peer if isinstance(peer, str) else configured_peer():
        is_address = re.fullmatch(r"([\w.-]+|\[.+\]):\d+", text.strip())
        return f"http://{text.strip()}" if is_address else text
    return f"http://{format_address(connect(peer).session.addresses[0])}"


def peer_of(master: Any, settings: DiscoSettings | None = None) -> Peer:
    """Convert Disco's `master` argument, a URL or a `Disco` object, to a `peer` argument.

    If `master` is empty, the address comes from `settings`, then from peerdisco's configuration,
    and finally from the `DISCO_MASTER_HOST` and `DISCO_PORT` environment variables.
    """
    given: dict[str, Any] = settings or {}
    master = master or given.get("DISCO_MASTER")
    if not master and (given.keys() & ADDRESS or _only_address_in_environment()):
        host, port = (given.get(name) or os.environ.get(name) for name in ADDRESS)
        master = f"{HTTP}{format_address((host or LOCAL[0], int(port or DEFAULT_PORT)))}"
    return cast("Peer", getattr(master, "peer", master) or None)


def _only_address_in_environment() -> bool:
    return any(map(os.environ.get, ADDRESS)) and not configured_peer()


def _own_name() -> str:
    """Return this machine's host name if it resolves, and otherwise the loopback address."""
    try:
        socket.gethostbyname(socket.gethostname())
    except OSError:
        return "127.0.0.1"
    return socket.gethostname()
