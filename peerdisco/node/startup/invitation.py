"""How the options bring a node into its cluster: by a join token, or by a secret and seeds.

These options stay in a service's command line, so a member must start with them even if the token
has expired or was revoked. What happens on the network is in `joining/`.
"""

from __future__ import annotations

import logging
import sys
from dataclasses import dataclass

from peerdisco.config import NodeConfig
from peerdisco.errors import ConfigurationError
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
from peerdisco.slow_seeds import while_slow
from peerdisco_common.addresses import Address
from peerdisco_gossip import Datagrams, KeyRing, PacketCipher

logger = logging.getLogger(__name__)

SEEDS_MAX = 16
FILE_CHARACTERS_MAX = 4096


@dataclass(frozen=True, slots=True)
class Invitation:
    """The values of `--join` or `--join-file`, `--secret-file` and `--seeds`; all are optional."""

    token: Token | None
    secret: ClusterSecret | None
    seeds: tuple[Address, ...]

    @property
    def addresses(self) -> tuple[Address, ...]:
        return (*self.seeds, *(self.token.addresses if self.token else ()))


async def read_invitation(
    disk: Disk, join: str | None, join_file: str | None, secret_file: str | None, seeds: str | None
) -> Invitation:
    """Read and check the options for joining. Raises ConfigurationError, and changes nothing."""
    if secret_file and (join is not None or join_file is not None):
        raise ConfigurationError("use either a join token or --secret-file, not both")
    if secret_file and not seeds:
        raise ConfigurationError(
            "--secret-file needs --seeds, the same on all nodes: otherwise each of them would "
            "found a cluster of its own"
        )
    token = _token(join, "--join") if join_file is None else await _token_in(join_file, disk)
    if seeds and not (token or secret_file or await load_secret(disk)):
        raise ConfigurationError(
            "--seeds says where the cluster is, but a new node also needs --secret-file or a "
            "join token to enter it"
        )
    return Invitation(token, _secret_in(secret_file) if secret_file else None, _seeds(seeds))


async def accept(invitation: Invitation, machine: Machine, config: NodeConfig) -> None:
    """Make the data directory belong to the invitation's cluster. Raises PeerdiscoError."""
    known = await load_secret(machine.disk)
    if invitation.token is not None:
        await _join(machine, config, invitation.token, known)
    elif invitation.secret is not None and known is None:
        await adopt(machine, invitation.secret, invitation.seeds)
    elif invitation.secret is not None and known != invitation.secret:
        raise ConfigurationError(
            "the data directory belongs to a cluster with another secret than that of "
            "--secret-file. Give the earlier secret, or a new --data directory. To change the "
            f"secret of a cluster, also write it into {SECRET_PATH} in each data directory."
        )


async def _join(
    machine: Machine, config: NodeConfig, token: Token, known: ClusterSecret | None
) -> None:
    """Join by a token. The disk changes only after the cluster has responded by TCP and UDP."""
    if await has_joined_by(machine.disk, token):
        return
    if known is None or not is_for(token, known):
        secret = await redeem_token(token, machine.wall_time, known)
        if secret != known:
            seeds = token.addresses
            await while_slow(seeds, lambda _: _check_udp(machine, config, secret, seeds))
            await adopt(machine, secret, token.addresses)
    await note_joined_by(machine.disk, token)


async def _check_udp(
    machine: Machine, config: NodeConfig, secret: ClusterSecret, addresses: tuple[Address, ...]
) -> None:
    sender = node_id_of_private(machine.entropy(KEY_BYTES))  # a temporary identity for this check
    seal = PacketCipher(KeyRing([secret.gossip_key]), sender, machine.entropy(8))
    open_port = UDP_PORTS[config.udp]
    datagrams = await Datagrams.open(sender, seal, config.udp_host, config.peer_port, open_port)
    try:
        if not await Reachability(datagrams).reach(list(addresses), timeout=UDP_TIMEOUT_S):
            raise build_udp_error(addresses)
    finally:
        await datagrams.aclose()


def _token(text: str | None, option: str) -> Token | None:
    if text is None:
        return None
    try:
        return parse_token(sys.stdin.readline() if text == "-" else text, JOIN_PREFIX)
    except (BadToken, OSError) as error:
        reason = getattr(error, "strerror", None) or error
        raise ConfigurationError(f"{option}: {reason}") from None


async def _token_in(path: str, disk: Disk) -> Token | None:
    """The token in a join file; None if that was deleted or emptied after the node joined."""
    try:
        text = path if path == "-" else _read(path).strip().partition("\n")[0]
        problem = "is empty"
    except OSError as error:
        text, problem = "", f"cannot be read ({error.strerror})"
    if text:
        return _token(text, "--join-file")
    if await known_addresses(disk):
        logger.info("no_join_token %s %s; this node stays in its cluster", path, problem)
        return None
    raise ConfigurationError(
        f"--join-file: {path} {problem}. Write the output of `peerdisco token join` into it, "
        "for the user of this node to read."
    )


def _secret_in(path: str) -> ClusterSecret:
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


def _seeds(option: str | None) -> tuple[Address, ...]:
    hosts = option.split(",") if option else []
    if len(hosts) > SEEDS_MAX:
        raise ConfigurationError(
            f"--seeds: {len(hosts)} are given, at most {SEEDS_MAX} are allowed; three are enough"
        )
    try:
        return tuple(parse_address(host, DEFAULT_PEER_PORT) for host in hosts)
    except BadToken as error:
        raise ConfigurationError(f"--seeds: {error}") from None
