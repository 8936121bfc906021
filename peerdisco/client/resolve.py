"""Finds the cluster that a client connects to.

The sources are tried in this order: `peer=`, the environment variable PEERDISCO, `peer` in a
configuration file, Disco's variable DISCO_MASTER, this machine's node on 127.0.0.1:8989, and an
embedded node that ends with this process, but keeps its tags (`host/local_tags.py`). `:local:`
always selects that node, and `:embedded:` selects a node whose tags are temporary. Equal values
share one `Cluster`. A local node with an open port requires a token, which the user who runs that
node finds in `identity/client`.
"""

import os
import ssl
import sys
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, lru_cache, partial
from http import HTTPStatus

import msgspec

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NoCluster, NotFound, WrongCluster
from peerdisco.client.tagging.tagnames import TAG_NAME
from peerdisco.client.target import LOCAL, BadPeer, Target, parse_target
from peerdisco.client.tokens import Tokens
from peerdisco.client.transport.connection import (
    NETWORK_ERRORS,
    Connection,
    pinned_context,
    unchecked_context,
)
from peerdisco.client.transport.forking import ModuleLock, renew_in_children
from peerdisco.client.transport.session import Session
from peerdisco.host import local_tags, own_client
from peerdisco.host.configuration import PEER, read_configuration
from peerdisco.host.streams import open_standard_streams
from peerdisco_common.addresses import Address, format_address

VARIABLE, DISCO_VARIABLE = "PEERDISCO", "DISCO_MASTER"
EMBEDDED = local_tags.TEMPORARY
NO_CLUSTER = ":no-cluster:"
"""An internal value of `peer` for the embedded node that a program without a cluster receives."""
_EMBEDDED_PEERS = (EMBEDDED, local_tags.PEER, NO_CLUSTER)
PROBE_TIMEOUT_S = 10.0
"""A generous timeout, since data would be lost in an embedded node if a busy node seemed absent."""
CLUSTERS_MAX = 16

type Peer = str | Cluster | None
"""A cluster, its address or client string, or None for the default."""

_starting = ModuleLock()
started_nodes: dict[bool, Cluster] = {}
"""The embedded nodes that have been started, keyed by whether their tags are temporary."""


def connect(peer: Peer = None) -> Cluster:
    """Return a client for a cluster.

    Without `peer`, the first of these is used: the `PEERDISCO` variable, `peer` in a configuration
    file, the `DISCO_MASTER` variable, a node on this machine, or an embedded node that stops with
    this process. The embedded node keeps its tags for later programs. The call sends no request,
    except to check whether a node runs on this machine.

    Args:
        peer: The `host:port` of any node, or a client string from `peerdisco token`. Pass
            `":local:"` to start the embedded node even if another node is running, or
            `":embedded:"` for an embedded node whose tags are deleted at exit.

    Raises:
        BadPeer: `peer` is neither an address nor a client string.
        NoCluster: The node on this machine requires a client string or does not respond.
        PeerdiscoError: The embedded node could not be started.

    Example:
        >>> import peerdisco
        >>> cluster = peerdisco.connect()
        >>> {member.state.value for member in cluster.members()}
        {'alive'}
    """
    if isinstance(peer, Cluster):
        return peer
    open_standard_streams()  # before a socket takes the descriptor of a closed stream
    text = (peer or _read_peer_setting()).strip()
    with _starting:
        if text in _EMBEDDED_PEERS:
            return _get_embedded(text)
        find_one = partial(_cluster, _with_own_token(parse_target(text))) if text else _default
        if find_one().session.is_replaced:
            # Objects of the old cluster keep failing; new ones use the cluster that is there now.
            _cluster.cache_clear()
            if not text:
                _default.cache_clear()
        return find_one()


def would_start_node(peer: Peer) -> bool:
    """Return True if `connect` would start the embedded node for lack of any cluster.

    Raises NoCluster, as `connect` does.
    """
    if peer or _read_peer_setting() or False in started_nodes or _default.cache_info().currsize:
        return False
    return _find_local_node() is None


class LazyCluster(Cluster):
    """A `Cluster` that delays connecting until its first request.

    Connecting may start an embedded node, which should happen only if it is needed.
    """

    def __init__(self, peer: Peer) -> None:
        self._peer = peer
        self.ends_with_us = peer in _EMBEDDED_PEERS
        self.renew()
        renew_in_children(self)

    @cached_property
    def session(self) -> Session:  # type: ignore[override]  # `Cluster` has a plain attribute.
        return connect(self._peer).session

    @cached_property
    def tokens(self) -> Tokens:  # type: ignore[override]  # `Cluster` has a plain attribute.
        return Tokens(self.session)

    @property
    def is_embedded(self) -> bool:
        """Whether this is the embedded node. Asking does not start that node."""
        return would_start_node(self._peer) or self.session.is_embedded

    def attributes(self, name: str, *, token: str | None = None) -> dict[str, str]:
        # A pattern such as `*.csv` is first looked up as a tag. That must not start a node.
        is_pattern = not TAG_NAME.fullmatch(name)
        if is_pattern and would_start_node(self._peer):
            raise NotFound(HTTPStatus.NOT_FOUND, f"there is no tag {name}")
        return super().attributes(name, token=token)


def find(peer: Peer = None) -> Cluster:
    """Return a client like `connect`, but start an embedded node only for `:local:`."""
    if isinstance(peer, Cluster):
        return peer
    text = (peer or _read_peer_setting()).strip()
    if text == EMBEDDED:
        raise NoCluster(
            f"the peer is {EMBEDDED}, a node that exists only within one program: name a cluster, "
            "or the address that a running program has printed"
        )
    if text == local_tags.PEER:
        return connect(text)
    if text:
        return _cluster(_with_own_token(parse_target(text)))
    with suppress(TimeoutError):
        if (own := _own_node()) and not is_node(LOCAL):
            return _cluster(own)
    return _cluster(Target((LOCAL,)))


def find_tags(peer: Peer = None) -> Cluster:
    """Return a client like `find`, or for the tags that programs without a cluster have stored."""
    if not (peer or _read_peer_setting()) and local_tags.has_tags():
        return connect()
    return find(peer)


def configured_peer() -> str:
    """Return the peer that the environment or a configuration file names.

    The result is '' if no peer is set, or if the setting selects an embedded node.
    """
    return "" if (text := _read_peer_setting()) in _EMBEDDED_PEERS else text


def _read_peer_setting() -> str:
    named = os.environ.get(VARIABLE)
    if named is None:
        entry = read_configuration().get(PEER)
        named = os.environ.get(DISCO_VARIABLE, "") if entry is None else str(entry.value)
    return named.strip()


def has_default() -> bool:
    """Return True if a program would find a cluster without starting an embedded node."""
    try:
        return bool(_read_peer_setting() or is_node(LOCAL) or _own_node())
    except TimeoutError:
        return True


def is_node(address: Address, context: ssl.SSLContext | None = None) -> bool:
    """Return True if a peerdisco node serves HTTP at an address.

    Raises TimeoutError if something accepts the connection but does not respond.
    """
    connection = Connection(address, context)
    try:
        response = connection.exchange("GET", "/healthz", b"", {}, PROBE_TIMEOUT_S)
        health = msgspec.json.decode(response.read(4096))
        return isinstance(health, dict) and "peerdisco" in health
    except TimeoutError:
        raise
    except (*NETWORK_ERRORS, msgspec.MsgspecError):
        return False
    finally:
        connection.close()


def _with_own_token(target: Target) -> Target:
    """Add this user's saved access token to a connection target that lacks a token.

    This applies only if the target's first node runs on this machine.
    """
    if target.token:
        return target
    first = target.addresses[0]
    for own in _read_saved_targets(first[1]):
        with suppress(TimeoutError):
            if own.addresses[0][1] == first[1] and _runs_at(first, own):
                return replace(own, addresses=target.addresses)
    return target


def _own_node() -> Target | None:
    """Find a node on this machine for which this user has saved a client string.

    Returns None if no such node is running. Raises TimeoutError if a node does not respond in time.
    """
    for own in _read_saved_targets(LOCAL[1]):
        named = own.addresses[0]
        for address in ((LOCAL[0], named[1]), named):
            if _runs_at(address, own):
                return replace(own, addresses=(address,))
    return None


def _read_saved_targets(port: int) -> list[Target]:
    targets = []
    for text in own_client.read_saved(port):
        with suppress(BadPeer):
            targets.append(parse_target(text))
    return [target for target in targets if target.fingerprint]


def _runs_at(address: Address, own: Target) -> bool:
    """Return True if an address is on this machine and serves the cluster of a client string."""
    try:
        return _verify_local_node(address, own.fingerprint)
    except TimeoutError:
        raise
    except (WrongCluster, *NETWORK_ERRORS):
        return False


@lru_cache(maxsize=CLUSTERS_MAX)  # failures are not cached: the node may start later
def _verify_local_node(address: Address, fingerprint: str) -> bool:
    return own_client.is_this_machine(address[0]) and bool(pinned_context(address, fingerprint))


@lru_cache(maxsize=1)
def _default() -> Cluster:
    node = _find_local_node()
    if node is None:
        return _get_embedded(NO_CLUSTER)
    if hidden_tags := local_tags.describe_hidden_tags():
        sys.stderr.write(f"peerdisco: {hidden_tags}\n")
    return node


def _find_local_node() -> Cluster | None:
    try:
        if is_node(LOCAL):
            return _cluster(Target((LOCAL,)))
        if own := _own_node():
            return _cluster(own)
        wants_client_string = is_node(LOCAL, unchecked_context())
    except TimeoutError as error:
        raise NoCluster(
            f"{format_address(LOCAL)} accepts connections but does not respond. If this "
            "machine's node uses that address, it may be overloaded; otherwise set "
            "PEERDISCO to a node of your cluster"
        ) from error
    if wants_client_string:
        raise NoCluster(
            "this machine's node requires TLS, so clients need a client string: set PEERDISCO to "
            "the value that the node printed after `Use:` when it started, which is also in "
            "`identity/client` in its data directory. To start a separate node for this "
            f"program, set PEERDISCO={EMBEDDED}"
        )
    return None


def _get_embedded(peer: str) -> Cluster:
    is_temporary = peer == EMBEDDED
    if is_temporary not in started_nodes:
        started_nodes[is_temporary] = start_embedded(peer)
    return started_nodes[is_temporary]


def start_embedded(peer: str) -> Cluster:
    """Start a new embedded node of the kind that a value of `peer` selects."""
    from peerdisco.client.embedded import EmbeddedSession

    why = "PEERDISCO is not set and this machine runs no node; " if peer == NO_CLUSTER else ""
    cluster = Cluster(EmbeddedSession(peer, why))
    cluster.ends_with_us = True
    return cluster


@lru_cache(maxsize=CLUSTERS_MAX)
def _cluster(target: Target) -> Cluster:
    own = (cluster for cluster in started_nodes.values() if cluster.session.target == target)
    return next(own, None) or Cluster(Session(target))
