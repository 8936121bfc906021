"""Applies the options that make a node join a cluster: a join token, or a secret and seeds.

These options usually stay in a service's command line. A node that is already a member must
therefore start even if its token has expired or was revoked. The network protocol is in `joining/`.
"""

import logging
import sys
from contextlib import aclosing
from dataclasses import dataclass

from peerdisco.config import NodeConfig
from peerdisco.errors import ConfigurationError
from peerdisco.join_retries import while_slow
from peerdisco.machine import Disk, Machine
from peerdisco.node.joining.adoption import adopt, has_joined_by, note_joined_by
from peerdisco.node.joining.identity import KEY_BYTES, SECRET_PATH, load_secret
from peerdisco.node.joining.joining import is_for, redeem_token
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.joining.seed_joiner import UDP_TIMEOUT_S, build_udp_error, known_addresses
from peerdisco.node.node import UDP_PORTS
from peerdisco.security.secrets import ClusterSecret, node_id_of_private
from peerdisco.security.tokens import (
    DEFAULT_PEER_PORT,
    JOIN_PREFIX,
    BadToken,
    Token,
    parse_address,
    parse_token,
)
from peerdisco_common.addresses import Address
from peerdisco_gossip import Datagrams, KeyRing, PacketCipher

logger = logging.getLogger(__name__)

SEEDS_MAX = 16
FILE_CHARACTERS_MAX = 4096


@dataclass(frozen=True, slots=True)
class Invitation:
    """The parsed options `--join` or `--join-file`, `--secret-file` and `--seeds`, all optional."""

    token: Token | None
    secret: ClusterSecret | None
    seeds: tuple[Address, ...]

    @property
    def addresses(self) -> tuple[Address, ...]:
        return (*self.seeds, *(self.token.addresses if self.token else ()))


async def read_invitation(
    disk: Disk, join: str | None, join_file: str | None, secret_file: str | None, seeds: str | None
) -> Invitation:
    """Read and validate the options for joining, without changing anything.

    Raises ConfigurationError if an option is invalid, or if the options contradict each other.
    """
    if secret_file and (join is not None or join_file is not None):
        raise ConfigurationError("use either a join token or --secret-file, not both")
    if secret_file and not seeds:
        raise ConfigurationError(
            "--secret-file needs --seeds, the same on all nodes: otherwise each of them would "
            "found a cluster of its own"
        )
    if join_file is None:
        token = _parse_join_token(join, "--join")
    else:
        token = await _read_join_file(join_file, disk)
    if seeds and not (token or secret_file or await load_secret(disk)):
        raise ConfigurationError(
            "--seeds says where the cluster is, but a new node also needs --secret-file or a "
            "join token to enter it"
        )
    secret = _read_secret_file(secret_file) if secret_file else None
    return Invitation(token=token, secret=secret, seeds=_parse_seeds(seeds))


async def accept_invitation(invitation: Invitation, machine: Machine, config: NodeConfig) -> None:
    """Switch this node's data directory to the cluster that the command-line options name.

    Raises PeerdiscoError.
    """
    current_secret = await load_secret(machine.disk)
    if invitation.token is not None:
        await _join(machine, config, invitation.token, current_secret)
    elif invitation.secret is not None and current_secret is None:
        await adopt(machine, invitation.secret, invitation.seeds)
    elif invitation.secret is not None and current_secret != invitation.secret:
        raise ConfigurationError(
            "the data directory belongs to a cluster with another secret than the one in "
            "--secret-file. Give the earlier secret, or a new --data directory. To change the "
            f"secret of a cluster, also write it into {SECRET_PATH} in each data directory."
        )


async def _join(
    machine: Machine, config: NodeConfig, token: Token, current_secret: ClusterSecret | None
) -> None:
    """Join with a token. Nothing is saved until the cluster has responded by both TCP and UDP."""
    if await has_joined_by(machine.disk, token):
        return
    if current_secret is None or not is_for(token, current_secret):
        secret = await redeem_token(token, machine.wall_time, current_secret)
        if secret != current_secret:
            seeds = token.addresses
            await while_slow(seeds, lambda _: _check_udp(machine, config, secret, seeds))
            await adopt(machine, secret, token.addresses)
    await note_joined_by(machine.disk, token)


async def _check_udp(
    machine: Machine, config: NodeConfig, secret: ClusterSecret, addresses: tuple[Address, ...]
) -> None:
    sender = node_id_of_private(machine.entropy(KEY_BYTES))  # This ID is used only for the check.
    cipher = PacketCipher(KeyRing([secret.gossip_key]), sender, machine.entropy(8))
    open_port = UDP_PORTS[config.udp]
    datagrams = await Datagrams.open(sender, cipher, config.udp_host, config.peer_port, open_port)
    async with aclosing(datagrams):
        if not await Reachability(datagrams).reach(list(addresses), timeout=UDP_TIMEOUT_S):
            raise build_udp_error(addresses)


def _parse_join_token(text: str | None, option: str) -> Token | None:
    if text is None:
        return None
    try:
        return parse_token(sys.stdin.readline() if text == "-" else text, JOIN_PREFIX)
    except (BadToken, OSError) as error:
        reason = getattr(error, "strerror", None) or error
        raise ConfigurationError(f"{option}: {reason}") from None


async def _read_join_file(path: str, disk: Disk) -> Token | None:
    """Return the token in a join file.

    Returns None if the file is empty or unreadable but the node has joined before, because the
    operator may remove the token after the join.
    """
    try:
        text = path if path == "-" else _read(path).strip().partition("\n")[0]
        problem = "is empty"
    except OSError as error:
        text = ""
        problem = f"cannot be read ({error.strerror})"
    if text:
        return _parse_join_token(text, "--join-file")
    if await known_addresses(disk):
        logger.info("no_join_token %s %s; this node stays in its cluster", path, problem)
        return None
    raise ConfigurationError(
        f"--join-file: {path} {problem}. Write the output of `peerdisco token join` into it, "
        "for the user of this node to read."
    )


def _read_secret_file(path: str) -> ClusterSecret:
    try:
        return ClusterSecret(bytes.fromhex(_read(path)))
    except OSError as error:
        raise ConfigurationError(f"--secret-file: cannot read {path}: {error.strerror}") from None
    except ValueError:
        raise ConfigurationError(
            f"--secret-file: {path} does not hold 64 hexadecimal digits; `openssl rand -hex 32` "
            "prints a new secret"
        ) from None


def _read(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read(FILE_CHARACTERS_MAX)


def _parse_seeds(option: str | None) -> tuple[Address, ...]:
    hosts = option.split(",") if option else []
    if len(hosts) > SEEDS_MAX:
        raise ConfigurationError(
            f"--seeds: {len(hosts)} addresses are given, but at most {SEEDS_MAX} are allowed; "
            "three are enough"
        )
    try:
        return tuple(parse_address(host, DEFAULT_PEER_PORT) for host in hosts)
    except BadToken as error:
        raise ConfigurationError(f"--seeds: {error}") from None
