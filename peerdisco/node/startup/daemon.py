"""Runs one node as a process, from its command-line options until a signal stops it.

The command `peerdisco` calls `run`, which blocks until the node has stopped. The checks before a
node starts are in `startup.py`, and its components are in `assembly.py`. `embedded.py` instead
runs the node of a program that has no cluster.
"""

import asyncio
import logging
import os
import platform
import shlex
import signal
import sqlite3
import sys
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NoReturn

from peerdisco import __version__
from peerdisco.config import (
    ALL_INTERFACES,
    LOOPBACK,
    VIA,
    DiscoClients,
    NodeConfig,
    UdpLibrary,
)
from peerdisco.errors import (
    ConfigurationError,
    DamagedDirectory,
    LostDirectory,
    MustRejoin,
    PeerdiscoError,
    StoreFailed,
    UnwritableDirectory,
)
from peerdisco.host import local_tags
from peerdisco.host.data_directory import data_directory
from peerdisco.host.hardware.client_port import choose_host_beside
from peerdisco.host.hardware.own_address import (
    advertised_address,
    check_global,
    own_host,
    wait_for_route,
)
from peerdisco.host.log_output import is_writable
from peerdisco.host.logs import set_up_logging
from peerdisco.host.machine import host_machine
from peerdisco.host.memory import (
    keep_collecting_cycles,
    keep_freed_memory,
    keep_releasing_memory,
    reduce_gc,
)
from peerdisco.host.own_build import own_build
from peerdisco.host.own_client import CLIENT_PATH
from peerdisco.host.processes.deployer import host_deployer
from peerdisco.host.service_manager import ServiceManager
from peerdisco.host.worker_user import worker_user
from peerdisco.machine import CorruptStore, Machine, Setting
from peerdisco.node.assembly import Node
from peerdisco.node.joining.adoption import finish_adoption
from peerdisco.node.joining.forgotten import read_forgotten
from peerdisco.node.joining.seed_joiner import known_addresses
from peerdisco.node.recovery.advice import advise_rejoining
from peerdisco.node.runner.config import NICENESS_MAX
from peerdisco.node.startup.capacity import configure_capacity
from peerdisco.node.startup.client_file import maintain_client_file
from peerdisco.node.startup.invitation import Invitation, accept_invitation, read_invitation
from peerdisco.node.startup.local_directory import adopt_local_tags, take_over
from peerdisco.node.startup.local_node import NICENESS, run_with_local_token
from peerdisco.node.startup.settings import parse_settings, setting_lookup
from peerdisco.node.startup.startup import (
    check_names,
    choose_capacity,
    choose_node_name,
    choose_ports,
    claim_directory,
    list_machine_names,
    predict_node_name,
)
from peerdisco.security.tokens import (
    DEFAULT_HTTP_PORT,
    DEFAULT_PEER_PORT,
    BadToken,
    parse_address,
)
from peerdisco_common.addresses import Address, format_address, is_loopback
from peerdisco_dht import NodeState

logger = logging.getLogger(__name__)


STOP_TIMEOUT_S = 5.0
STOP_CUT_SHORT = "stop_cut_short"
"""The last log event of a node that did not stop in time."""


@dataclass(frozen=True, slots=True)
class Options:
    """The command-line options of a node. For a value of None, the node chooses by itself.

    Attributes:
        join: A join token, or `-` to read the token from standard input.
        join_file: The path of a file that contains a join token.
        secret_file: The path of a file that contains the cluster secret.
        seeds: The comma-separated `HOST[:PORT]` addresses of some nodes of the cluster.
        listen: The `HOST[:PORT]` on which the node listens for other nodes.
        advertise: The `HOST[:PORT]` at which other nodes reach this node.
        http: The `HOST[:PORT]` on which the node listens for clients.
        slots: How many tasks the node runs at once.
        memory: The memory for tasks, such as "16G". `capacity.py` parses this, `gpus` and `labels`.
        policy: The scheduling policy, which decides which job receives a free slot.
        stores: Whether the node offers its disk to DDFS.
        ephemeral: Whether the node only runs tasks. `exit_when_idle` and `exit_after` imply this.
        exit_when_idle: The node exits after this many seconds without work.
        exit_after: The node exits this many seconds after its start.
        zone: The node's failure domain.
        capacity: The node's share of the stored data, relative to other nodes.
        settings: Strings of the form `NAME=VALUE`, which `settings.py` parses.
        trust_local_users: Whether all users of this machine get the same access as the node's user.
        worker_user: The user that runs workers in other languages, or "" for the node's own user.
        has_environments: Whether the node builds the Python environments that jobs request.
        deploy_key: The path of the SSH key for the hosts that match `deploy_hosts`.
        log_format: Either `text` or `json`.
        describe: Returns these options with the origin of each value, for display.
    """

    join: str | None = None
    listen: str | None = None
    advertise: str | None = None
    http: str | None = None
    data: str | None = None
    name: str | None = None
    slots: int | None = None
    policy: str = "priority"
    stores: bool = True
    zone: str = ""
    settings: tuple[str, ...] = ()
    udp: str = UdpLibrary.AIOUDP
    trust_local_users: bool = False
    disco_clients: str = "local"
    worker_user: str = ""
    log_level: str = "info"
    memory: str | None = None
    gpus: str | None = None
    labels: str | None = None
    has_environments: bool = True
    deploy_key: str = ""
    deploy_hosts: str = ""
    ephemeral: bool = False
    exit_when_idle: float | None = None
    exit_after: float | None = None
    log_format: str = "text"
    describe: Callable[[], Sequence[Setting]] = tuple
    join_file: str | None = None
    secret_file: str | None = None
    seeds: str | None = None
    capacity: int | None = None


def run(options: Options) -> int:
    """Run a node until a signal stops it, and return the exit code.

    Raises PeerdiscoError if the node cannot start.
    """
    root = data_directory(options.data)
    is_invited = options.join or options.join_file or options.secret_file or options.seeds
    if options.stores and not (options.data or is_invited or _is_ephemeral(options)):
        adopt_local_tags(root)
    log = set_up_logging(
        options.log_level, options.log_format, predict_node_name(root, options.name)
    )
    python = platform.python_version()
    sqlite = sqlite3.sqlite_version
    logger.info(
        "starting version=%s python=%s sqlite=%s build=%s", __version__, python, sqlite, own_build()
    )
    keep_freed_memory()
    manager = ServiceManager()
    setting = setting_lookup(parse_settings(options.settings))
    try:
        with claim_directory(root):
            take_over(root)
            user = worker_user(options.worker_user, root) if options.worker_user else None
            with (
                host_machine(
                    root,
                    setting,
                    worker_user=user,
                    has_environments=options.has_environments,
                    niceness=setting(NICENESS, NICENESS_MAX),
                ) as machine,
                host_deployer(root, options.deploy_key, options.deploy_hosts) as deployer,
            ):
                full_machine = replace(
                    machine, log=log, options=options.describe, deployer=deployer
                )
                return asyncio.run(_serve(full_machine, root, options, manager))
    except (MustRejoin, CorruptStore, StoreFailed, UnwritableDirectory) as error:
        advice = advise_rejoining(
            error,
            root,
            error.node_id
            if isinstance(error, LostDirectory)
            else predict_node_name(root, options.name),
            join_file=options.join_file,
            has_secret_file=bool(options.secret_file),
        )
        error_type = DamagedDirectory if isinstance(error, CorruptStore) else type(error)
        raise error_type(advice) from None
    except OSError as error:
        raise PeerdiscoError(
            f"cannot start the node with data directory {root}: {error.strerror or error}."
        ) from error
    finally:
        log.handler.flush()


async def _serve(machine: Machine, root: Path, options: Options, manager: ServiceManager) -> int:
    await finish_adoption(machine)
    invitation = await read_invitation(
        machine.disk, options.join, options.join_file, options.secret_file, options.seeds
    )

    def announce(node: Node) -> None:
        write_client_file(node)
        _print(_build_welcome(node, root))
        if node.config.http_port == DEFAULT_HTTP_PORT and options.data:
            local_tags.remember_own_node(root)
        if hidden_tags := local_tags.describe_hidden_tags():
            _print(f"Note: {hidden_tags}.")
        manager.notify("READY=1")
        reduce_gc()
        keep_collecting_cycles()
        keep_releasing_memory()

    stop_signals = _StopSignals(_get_current_task().cancel)
    try:
        _check_worker_user(options)
        others = await _wait_for_network(machine, options, invitation)
        config = _build_config(root, options, invitation, others)
        await accept_invitation(invitation, machine, config)
        if _must_detect_address(options) and not config.local:
            find_host = partial(own_host, first=config.advertise[0], saved=others)
            machine = replace(machine, own_host=find_host)
        with maintain_client_file(root) as write_client_file:
            await run_with_local_token(machine, config, announce)
    except asyncio.CancelledError:
        if not stop_signals.is_stopping:
            raise
    return 0


def _print(text: str) -> None:
    """Print to standard output. A failure is only logged, because it must not stop the node."""
    encoding = sys.stdout.encoding or "utf-8"
    try:
        if not is_writable(sys.stdout):
            raise BlockingIOError("nothing reads standard output")
        print(text.encode(encoding, "replace").decode(encoding), flush=True)
    except OSError as error:
        logger.warning("welcome_not_printed error=%s", error)


def _get_current_task() -> asyncio.Task[object]:
    task = asyncio.current_task()
    assert task is not None
    return task


async def _wait_for_network(
    machine: Machine, options: Options, invitation: Invitation
) -> list[Address]:
    """Wait for a network route to the known nodes, and return their addresses.

    A node that started before the network was up would announce a loopback address to other
    machines. If the options already specify the node's address, this returns an empty list at once.
    """
    if not _must_detect_address(options):
        return []
    others = [*invitation.addresses, *await known_addresses(machine.disk)]
    if all(is_loopback(host) for host, _ in others):
        return others
    await wait_for_route(others)
    # This node's own private address is forgotten if the node has run without it for a while.
    return [*others, *await read_forgotten(machine.disk)]


def _must_detect_address(options: Options) -> bool:
    """Return True if the options do not specify the address at which others reach this node."""
    listen = _parse_address_option(options.listen, "--listen", DEFAULT_PEER_PORT)
    return not options.advertise and (listen is None or listen[0] in ALL_INTERFACES)


def _build_config(
    root: Path, options: Options, invitation: Invitation, others: Sequence[Address] = ()
) -> NodeConfig:
    """Build the node's configuration from its options. Raises ConfigurationError.

    `others` contains the addresses of known nodes, which help to detect this node's own address.
    """
    listen = _parse_address_option(options.listen, "--listen", DEFAULT_PEER_PORT)
    http = _parse_http_option(options.http, [*invitation.addresses, *others])
    check_names(options.name, options.zone, options.http)
    peer_port, http_port = choose_ports(root, listen, http)
    listen_host = listen[0] if listen else None
    try:
        advertise = advertised_address(options.advertise, listen_host, peer_port, others)
    except BadToken as error:
        raise ConfigurationError(f"--advertise: {error}") from None
    advertised = (parse_address(options.advertise, peer_port)[0],) if options.advertise else ()
    is_ephemeral = _is_ephemeral(options)
    config = NodeConfig(
        name=choose_node_name(root, options.name),
        advertise=advertise,
        listen_host=listen_host,
        peer_port=peer_port,
        names=(*advertised, *list_machine_names(), *(host for host, _ in invitation.seeds)),
        http_host=http[0] if http else LOOPBACK,
        http_port=http_port,
        trusts_local_users=options.trust_local_users,
        policy=options.policy,
        stores=options.stores and not is_ephemeral,
        is_ephemeral=is_ephemeral,
        exit_when_idle_s=options.exit_when_idle,
        exit_after_s=options.exit_after,
        zone=options.zone,
        seeds=invitation.addresses,
        may_found=invitation.secret is not None and not is_ephemeral,
        checks_address=True,
        watches_directory=True,
        capacity=choose_capacity(root, options.capacity),
        local=is_loopback(advertise[0]),
        udp=UdpLibrary(options.udp),
        disco_clients=_parse_disco_clients(options, http),
        deploy_hosts=options.deploy_hosts,
    )
    return configure_capacity(
        config, options.slots, memory=options.memory, gpus=options.gpus, labels=options.labels
    )


def _is_ephemeral(options: Options) -> bool:
    return bool(options.ephemeral or options.exit_when_idle or options.exit_after)


def _check_worker_user(options: Options) -> None:
    """Check that the `--worker-user` account cannot use the REST API without a token.

    Raises ConfigurationError if it can.

    That account could then read the node's data, which the option is meant to prevent.
    """
    if not options.worker_user:
        return
    if options.trust_local_users:
        raise ConfigurationError(
            "--worker-user has no effect on a node that trusts all users of its machine: add "
            "--no-trust-local-users"
        )
    if options.disco_clients == DiscoClients.TRUSTED_NETWORK:
        raise ConfigurationError(
            "--worker-user has no effect together with --disco-clients trusted-network: workers "
            "could read everything over the network. Leave out one of them"
        )


def _parse_disco_clients(options: Options, http: Address | None) -> DiscoClients:
    """Return which of Disco's clients the node serves. Raises ConfigurationError."""
    chosen = DiscoClients(options.disco_clients)
    if chosen is DiscoClients.TRUSTED_NETWORK and http and not is_loopback(http[0]):
        raise ConfigurationError(
            "--disco-clients trusted-network uses the port of --http to serve plain HTTP on the "
            "network: leave --http on 127.0.0.1"
        )
    return chosen


def _parse_http_option(option: str | None, nodes: Sequence[Address]) -> Address | None:
    """Return the address of the client port, given the peer addresses of the known nodes."""
    text = option and option.removeprefix(VIA)
    address = _parse_address_option(text, "--http", DEFAULT_HTTP_PORT)
    if address is None or text == option:
        return address
    neighbour, port = address
    return choose_host_beside(neighbour, nodes), port


def _parse_address_option(option: str | None, flag: str, default_port: int) -> Address | None:
    if option is None:
        return None
    try:
        address = parse_address(option, default_port)
    except BadToken as error:
        raise ConfigurationError(f"{flag}: {error}") from None
    check_global(address[0])
    return address


def _build_welcome(node: Node, root: Path) -> str:
    """Return the message that tells the user how to use the node that has just started.

    Output that does not go to a terminal may end up in a log that other people can read. In that
    case, the message contains commands that print the tokens, instead of the tokens themselves.
    """
    join = " ".join(
        (node.invitations.join_command(), *map(shlex.quote, node.invitations.join_options()))
    )
    client = format_address(node.invitations.http_address)
    is_private = is_loopback(node.config.http_host)  # Clients need no token on loopback.
    if not is_private:
        client = node.invitations.client_string()
    if not sys.stdout.isatty():
        if not is_private:
            client = f"$(cat {shlex.quote(str(root / CLIENT_PATH))})"
        join = f"run `PEERDISCO={client} peerdisco token join`"
    alive = node.membership.alive()
    storage_nodes = node.storage.layout.nodes
    silent = sum(
        entry.state is not NodeState.GONE and entry.id not in alive for entry in storage_nodes
    )
    members = len(alive) + silent
    count = "a cluster of one node" if members == 1 else f"a cluster of {members} nodes"
    if silent:
        count += f", {silent} of which {'has' if silent == 1 else 'have'} not responded yet"
    return (
        f"Node {node.config.name} runs in {count}. Data: {root}\n"
        f"  Look:    {node.invitations.web_address}\n"
        f"  Join:    {join}\n"
        f"  Use:     PEERDISCO={client} python your_job.py"
    )


class _StopSignals:
    """Stops the node at the first signal, and exits at once at a second SIGTERM or SIGINT.

    SIGHUP also stops the node, unless `nohup` has disabled it, but never counts as a second signal.
    A closing terminal often sends it twice, and service managers send it together with SIGTERM. The
    exit code is always 0, because service managers would report anything else as a failure.
    """

    def __init__(self, stop: Callable[[], object]) -> None:
        self.is_stopping = False
        self._was_terminated = False
        self._stop = stop
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            if number is not signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
                asyncio.get_running_loop().add_signal_handler(number, self._on_signal, number)

    def _on_signal(self, number: signal.Signals) -> None:
        if number is not signal.SIGHUP:
            if self._was_terminated:
                os._exit(0)
            self._was_terminated = True
        if self.is_stopping:
            return
        self.is_stopping = True
        logger.info("stopping signal=%s", number.name)
        # A node that hangs while stopping must not delay the machine's shutdown.
        timer = threading.Timer(STOP_TIMEOUT_S, _exit_after_timeout)
        timer.daemon = True
        timer.start()
        self._stop()


def _exit_after_timeout() -> NoReturn:
    logger.error("%s after_s=%.0f", STOP_CUT_SHORT, STOP_TIMEOUT_S)
    logging.shutdown()
    os._exit(0)
