"""The daemon: one node as a process, from its options to its last signal.

`run` is what the command `peerdisco` calls and blocks until the node has stopped; `start_embedded`
runs a one-node cluster in a thread of a client's process. The components of a node are
in `node.py`; the checks before its start, in `startup.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import os
import platform
import shlex
import shutil
import signal
import sqlite3
import sys
import tempfile
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NoReturn

from peerdisco import __version__
from peerdisco.config import LOOPBACK, DiscoClients, LocalUsers, NodeConfig, UdpLibrary
from peerdisco.errors import ConfigurationError, PeerdiscoError
from peerdisco.host.data_directory import data_directory
from peerdisco.host.free_ports import free_ports
from peerdisco.host.hardware.own_address import (
    ALL_INTERFACES,
    advertised_address,
    check_global,
    own_host,
    wait_for_route,
)
from peerdisco.host.local_tokens import published_token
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
from peerdisco.host.storage.folder_memo_store import FolderMemoStore
from peerdisco.host.worker_user import worker_user
from peerdisco.machine import Machine, Setting
from peerdisco.node.access.client_access import local_users
from peerdisco.node.joining.adoption import finish_adoption
from peerdisco.node.joining.seed_joiner import known_addresses
from peerdisco.node.node import Node, run_node
from peerdisco.node.startup.capacity import embedded_options, with_capacity
from peerdisco.node.startup.client_file import client_file
from peerdisco.node.startup.invitation import Invitation, accept, read_invitation
from peerdisco.node.startup.settings import parse_settings, setting_lookup
from peerdisco.node.startup.startup import (
    check_names,
    choose_ports,
    claimed,
    expected_name,
    machine_names,
    node_name,
)
from peerdisco.security.socket_owner import kernel_reports_users
from peerdisco.security.tokens import (
    DEFAULT_HTTP_PORT,
    DEFAULT_PEER_PORT,
    BadToken,
    parse_address,
)
from peerdisco_common.addresses import Address, format_address, is_loopback
from peerdisco_dht import NodeState

logger = logging.getLogger(__name__)


LOCAL_TOKEN_BYTES = 32
STOP_TIMEOUT_S = 5.0
STOP_CUT_SHORT = "stop_cut_short"
"""The last log event of a node that did not stop in time."""

EMBEDDED_START_TIMEOUT_S = 20.0
EMBEDDED_STOP_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class Options:
    """The options of the command line; None means automatic.

    Attributes:
        join: A join token, or `-` to read it from standard input.
        join_file: A file that holds a join token.
        secret_file: A file that holds the cluster secret.
        seeds: `HOST[:PORT],...` of nodes of the cluster.
        listen: `HOST[:PORT]` of the peer port.
        advertise: `HOST[:PORT]` where other nodes reach this one.
        http: `HOST[:PORT]` of the client port.
        slots: Tasks at a time.
        memory: A size; see `capacity.py`, also for `gpus` and `labels`.
        policy: Which job gets free slots.
        stores: Whether the node offers its disk to DDFS.
        ephemeral: Whether the node only runs tasks; implied by `exit_when_idle` and `exit_after`.
        exit_when_idle: Seconds without work after which the node exits.
        exit_after: Seconds after its start at which the node exits.
        zone: The node's failure domain.
        settings: `NAME=VALUE` each; see `peerdisco.node.startup.settings`.
        trust_local_users: Whether all users of this machine have the access of the node's own.
        worker_user: Runs workers in other languages; empty for the node's own user.
        has_environments: Whether the node builds the environments that jobs bring.
        deploy_key: The file of the ssh key for the hosts that match `deploy_hosts`.
        log_format: `text` or `json`.
        describe: Lists these options with their origins.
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
    trust_local_users: bool | None = None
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


def run(options: Options) -> int:
    """Run a node until a signal stops it; returns the exit code.

    Raises PeerdiscoError, with nothing started, when the node cannot run.
    """
    root = data_directory(options.data)
    log = set_up_logging(options.log_level, options.log_format, expected_name(root, options.name))
    python, sqlite = platform.python_version(), sqlite3.sqlite_version
    logger.info(
        "starting version=%s python=%s sqlite=%s build=%s", __version__, python, sqlite, own_build()
    )
    keep_freed_memory()
    manager = ServiceManager()
    setting = setting_lookup(parse_settings(options.settings))
    try:
        with claimed(root):
            user = worker_user(options.worker_user, root) if options.worker_user else None
            with (
                host_machine(
                    root, setting, worker_user=user, has_environments=options.has_environments
                ) as machine,
                host_deployer(root, options.deploy_key, options.deploy_hosts) as deployer,
            ):
                whole = replace(machine, log=log, options=options.describe, deployer=deployer)
                return asyncio.run(_serve(whole, root, options, manager))
    except OSError as error:
        raise PeerdiscoError(
            f"cannot start the node with data directory {root}: {error.strerror or error}."
        ) from error


async def _serve(machine: Machine, root: Path, options: Options, manager: ServiceManager) -> int:
    await finish_adoption(machine)
    invitation = await read_invitation(
        machine.disk, options.join, options.join_file, options.secret_file, options.seeds
    )

    def announce(node: Node) -> None:
        keep_client_file(node)
        _print(_welcome(node, root))
        manager.notify("READY=1")
        reduce_gc()
        keep_collecting_cycles()
        keep_releasing_memory()

    stop_signals = _StopSignals(_this_task().cancel)
    try:
        users = await local_users(machine.disk, options.trust_local_users)
        _check_worker_user(options, users)
        others = await _network(machine, options, invitation)
        config = replace(_configure(root, options, invitation, others), local_users=users)
        await accept(invitation, machine, config)
        if _finds_address(options) and not config.local:
            machine = replace(machine, own_host=own_host)
        with client_file(root) as keep_client_file:
            await _run_node(machine, config, announce)
    except asyncio.CancelledError:
        if not stop_signals.asked:
            raise
    return 0


async def _run_node(machine: Machine, config: NodeConfig, on_ready: Callable[[Node], None]) -> None:
    """Run a node, with a token for local programs if the kernel does not identify their user."""
    with contextlib.ExitStack() as stack:
        if is_loopback(config.http_host) and not kernel_reports_users(machine.from_own_user):
            config = replace(config, local_token=machine.entropy(LOCAL_TOKEN_BYTES).hex())
            try:
                stack.enter_context(
                    published_token((config.http_host, config.http_port), config.local_token)
                )
            except (OSError, RuntimeError) as error:
                logger.warning(
                    "local_token_not_kept other programs of this user are refused unless the "
                    "node runs with --trust-local-users; error=%s",
                    error,
                )
        await run_node(machine, config, on_ready)


def _print(text: str) -> None:
    """Print to standard output; a failure to do so does not stop the node."""
    encoding = sys.stdout.encoding or "utf-8"
    try:
        print(text.encode(encoding, "replace").decode(encoding), flush=True)
    except OSError as error:
        logger.warning("welcome_not_printed error=%s", error)


def _this_task() -> asyncio.Task[object]:
    task = asyncio.current_task()
    assert task is not None
    return task


async def _network(machine: Machine, options: Options, invitation: Invitation) -> list[Address]:
    """If the node must find its own address, wait for a route, and return other nodes' addresses.

    A node that started before the network would announce a loopback address to other machines.
    """
    if not _finds_address(options):
        return []
    others = [*invitation.addresses, *await known_addresses(machine.disk)]
    if not all(is_loopback(host) for host, _ in others):
        await wait_for_route(others)
    return others


def _finds_address(options: Options) -> bool:
    """Whether the node has to determine its own address."""
    listen = _address(options.listen, "--listen", DEFAULT_PEER_PORT)
    return not options.advertise and (listen is None or listen[0] in ALL_INTERFACES)


def _configure(
    root: Path, options: Options, invitation: Invitation, others: Sequence[Address] = ()
) -> NodeConfig:
    listen = _address(options.listen, "--listen", DEFAULT_PEER_PORT)
    http = _address(options.http, "--http", DEFAULT_HTTP_PORT)
    check_names(options.name, options.zone, options.http)
    peer_port, http_port = choose_ports(root, listen, http)
    listen_host = listen[0] if listen else None
    try:
        advertise = advertised_address(options.advertise, listen_host, peer_port, others)
    except BadToken as error:
        raise ConfigurationError(f"--advertise: {error}") from None
    advertised = (parse_address(options.advertise, peer_port)[0],) if options.advertise else ()
    is_ephemeral = bool(options.ephemeral or options.exit_when_idle or options.exit_after)
    config = NodeConfig(
        name=node_name(root, options.name),
        advertise=advertise,
        listen_host=listen_host,
        peer_port=peer_port,
        names=(*advertised, *machine_names(), *(host for host, _ in invitation.seeds)),
        http_host=http[0] if http else LOOPBACK,
        http_port=http_port,
        policy=options.policy,
        stores=options.stores and not is_ephemeral,
        is_ephemeral=is_ephemeral,
        exit_when_idle_s=options.exit_when_idle,
        exit_after_s=options.exit_after,
        zone=options.zone,
        seeds=invitation.addresses,
        may_found=invitation.secret is not None and not is_ephemeral,
        local=is_loopback(advertise[0]),
        udp=UdpLibrary(options.udp),
        disco_clients=_disco_clients(options, http),
        deploy_hosts=options.deploy_hosts,
    )
    return with_capacity(
        config, options.slots, memory=options.memory, gpus=options.gpus, labels=options.labels
    )


def _check_worker_user(options: Options, users: LocalUsers) -> None:
    """Raise ConfigurationError if `--worker-user` could read the node's data over REST anyway."""
    if not options.worker_user:
        return
    if users is not LocalUsers.OWN:
        raise ConfigurationError(
            "--worker-user has no effect on a node that trusts all users of its machine: add "
            "--no-trust-local-users"
        )
    if options.disco_clients == DiscoClients.TRUSTED_NETWORK:
        raise ConfigurationError(
            "--worker-user has no effect together with --disco-clients trusted-network: workers "
            "could read everything over the network. Leave out one of them"
        )


def _disco_clients(options: Options, http: Address | None) -> DiscoClients:
    """Which of Disco's clients to serve. Raises ConfigurationError."""
    chosen = DiscoClients(options.disco_clients)
    if chosen is DiscoClients.TRUSTED_NETWORK and http and not is_loopback(http[0]):
        raise ConfigurationError(
            "--disco-clients trusted-network needs the port of --http for plain HTTP on the "
            "network: leave --http on 127.0.0.1"
        )
    return chosen


def _address(option: str | None, flag: str, default_port: int) -> Address | None:
    if option is None:
        return None
    try:
        address = parse_address(option, default_port)
    except BadToken as error:
        raise ConfigurationError(f"{flag}: {error}") from None
    check_global(address[0])
    return address


def _welcome(node: Node, root: Path) -> str:
    """Instructions for using the node.

    Output that is not a terminal may be a log that others read, so commands replace the tokens.
    """
    join, client = node.join_command(), format_address(node.http_address)
    is_private = is_loopback(node.config.http_host)  # then the client string has no token
    if not is_private:
        client = node.client_string()
    if not sys.stdout.isatty():
        if not is_private:
            client = f"$(cat {shlex.quote(str(root / CLIENT_PATH))})"
        join = f"run `PEERDISCO={client} peerdisco token join`"
    alive, holders = node.membership.alive(), node.storage.layout.nodes
    silent = sum(one.state is not NodeState.GONE and one.id not in alive for one in holders)
    members = len(alive) + silent
    count = "a cluster of one node" if members == 1 else f"a cluster of {members} nodes"
    if silent:
        count += f", {silent} of which {'has' if silent == 1 else 'have'} not responded yet"
    return (
        f"Node {node.config.name} runs in {count}. Data: {root}\n"
        f"  Look:    {node.web_address}\n"
        f"  Join:    {join}\n"
        f"  Use:     PEERDISCO={client} python your_job.py"
    )


class _StopSignals:
    """The first signal stops the node, a second SIGTERM or SIGINT ends the process at once.

    SIGHUP means that the terminal is gone, unless `nohup` ignores it. It is often sent twice, by
    the system and by the shell, and service managers send it with SIGTERM, which it may overtake.
    So it is not counted. A stopped node exits with 0, or service managers would report a failure.
    """

    def __init__(self, stop: Callable[[], object]) -> None:
        self.asked = False
        self._was_terminated = False
        self._stop = stop
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            if number is not signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
                loop.add_signal_handler(number, self._on_signal, number)

    def _on_signal(self, number: signal.Signals) -> None:
        if number is not signal.SIGHUP:
            if self._was_terminated:
                os._exit(0)
            self._was_terminated = True
        if self.asked:
            return
        self.asked = True
        logger.info("stopping signal=%s", number.name)
        # A node that hangs while stopping must not delay the machine's shutdown.
        timer = threading.Timer(STOP_TIMEOUT_S, _cut_short)
        timer.daemon = True
        timer.start()
        self._stop()


def _cut_short() -> NoReturn:
    logger.error("%s after_s=%.0f", STOP_CUT_SHORT, STOP_TIMEOUT_S)
    os._exit(0)


class Embedded:
    """A one-node cluster in a thread of this process, with data that ends with it."""

    def __init__(self) -> None:
        try:
            self._directory = Path(tempfile.mkdtemp(prefix="peerdisco-embedded-"))
        except OSError as error:
            raise PeerdiscoError(
                f"cannot create the embedded node's data directory: {error.strerror}. Set "
                "TMPDIR to a writable directory, or PEERDISCO to a running cluster."
            ) from error
        self._ready = threading.Event()
        self._failure: BaseException | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._running: asyncio.Task[object] | None = None
        self.http_address: Address = (LOOPBACK, 0)
        self._thread = threading.Thread(target=self._run, name="peerdisco", daemon=True)
        self._thread.start()
        if not self._ready.wait(EMBEDDED_START_TIMEOUT_S) or self._failure is not None:
            self.close()
            raise PeerdiscoError(f"the embedded node did not start: {self._failure or 'timed out'}")

    def close(self) -> None:
        """Stop the node and delete its data. Idempotent."""
        if self._loop is not None and self._running is not None:
            with contextlib.suppress(RuntimeError):  # the loop has ended by itself
                self._loop.call_soon_threadsafe(self._running.cancel)
        self._thread.join(EMBEDDED_STOP_TIMEOUT_S)
        shutil.rmtree(self._directory, ignore_errors=True)

    def _run(self) -> None:
        try:
            with host_machine(self._directory, durable=False) as machine:
                embedded = dataclasses.replace(
                    machine,
                    memo_store=lambda name, _: FolderMemoStore(name),
                    program_environment=os.environ.copy,
                )
                asyncio.run(self._main(embedded))
        except BaseException as error:
            self._failure = error
            self._ready.set()

    async def _main(self, machine: Machine) -> None:
        peer_port, http_port = free_ports(LOOPBACK, 2)
        self.http_address = (LOOPBACK, http_port)
        config = NodeConfig(
            name="embedded",
            advertise=(LOOPBACK, peer_port),
            listen_host=LOOPBACK,
            peer_port=peer_port,
            http_port=http_port,
            local=True,
        )
        config = with_capacity(config, None, **embedded_options())
        self._loop, self._running = asyncio.get_running_loop(), _this_task()
        with contextlib.suppress(asyncio.CancelledError):
            await _run_node(machine, config, lambda _: self._ready.set())


def start_embedded() -> Embedded:
    """Start a one-node cluster in this process. Raises PeerdiscoError when it cannot start."""
    return Embedded()
