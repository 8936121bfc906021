"""Parses host names, and the patterns of the hosts to which a node may deploy.

A name that is accepted here cannot be mistaken for an option or a command by ssh or its
ProxyCommand.
"""

import ipaddress
import re
from collections.abc import Sequence
from typing import NamedTuple

from peerdisco.errors import PeerdiscoError

_FORM = r"(?:(\w[\w.-]{{0,63}})@)?(?:({name})|\[([0-9a-fA-F:./]{{2,49}})\])(?::(\d{{1,5}}))?"
_HOST = re.compile(_FORM.format(name=r"\w[\w.-]{0,252}"), re.ASCII)
_PATTERN = re.compile(_FORM.format(name=r"[\w*?][\w.*?/-]{0,252}"), re.ASCII)


class BadHost(PeerdiscoError):
    """Raised when a string is not a valid host name or host pattern."""

    exit_code = 2


class Host(NamedTuple):
    """An ssh destination. An empty user or port 0 means the default of ssh's configuration."""

    name: str
    user: str = ""
    port: int = 0

    def __str__(self) -> str:
        name = f"[{self.name}]" if ":" in self.name else self.name
        return (f"{self.user}@" if self.user else "") + name + (f":{self.port}" * bool(self.port))


def parse_host(text: str) -> Host:
    """Parse `[USER@]HOST[:PORT]`. Raises BadHost."""
    host = _parse(_HOST, text)
    if host is None or "/" in host.name:
        raise BadHost(
            f"invalid host {text!r:.80}: use [USER@]HOST[:PORT], as in ada@node4 or [fd00::4]:2222"
        )
    return host


def parse_patterns(text: str) -> tuple[Host, ...]:
    """Parse comma-separated patterns: hosts with `*` and `?`, or networks. Raises BadHost."""
    patterns = []
    for part in text.split(","):
        pattern = _parse(_PATTERN, part.strip())
        if pattern is None or ("/" in pattern.name and _network(pattern.name) is None):
            raise BadHost(
                f"invalid pattern of hosts {part!r:.80}: use a pattern such as "
                "ada@node*.example.org or ada@10.0.0.0/24"
            )
        patterns.append(pattern)
    return tuple(patterns)


def allowed(host: Host, patterns: Sequence[Host]) -> Host | None:
    """Return `host` with the user and port of the first matching pattern, or None."""
    for pattern in patterns:
        is_same_login = host.user in ("", pattern.user) and host.port in (0, pattern.port)
        if is_same_login and _matches(host.name, pattern.name):
            return pattern._replace(name=host.name)
    return None


def _parse(form: re.Pattern[str], text: str) -> Host | None:
    match = form.fullmatch(text)
    if match is None or not 0 < int(match[4] or 1) < 65536:
        return None
    return Host(match[2] or match[3], match[1] or "", int(match[4] or 0))


def _matches(name: str, pattern: str) -> bool:
    if (network := _network(pattern)) is not None:
        return (address := _network(name)) is not None and address.network_address in network
    # A wildcard stays within one label, or `node*` would match `node.elsewhere.example`.
    character = r"\d" if re.fullmatch(r"[\d.*?]+\.[\d*?]+", pattern) else "[^.:]"
    form = re.escape(pattern).replace(r"\*", f"{character}*").replace(r"\?", character)
    return re.fullmatch(form, name, re.IGNORECASE) is not None


def _network(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None
