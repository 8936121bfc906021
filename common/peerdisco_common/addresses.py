"""Network addresses: a host and a port, and their text form.

Clients on loopback import this module, so it must stay cheap to import.
"""

import ipaddress

Address = tuple[str, int]
"""A host (a name, or an address without brackets) and a port."""


def format_address(address: Address) -> str:
    """Format an address as `host:port`, with brackets around an IPv6 host."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def dns_name(host: str) -> str:
    """Return the ASCII form of a host for DNS, certificates and HTTP, or "" if it is invalid.

    Check hosts with this first. For a host such as `a..b`, the resolver raises a bare UnicodeError.
    """
    try:
        if host.isascii():
            return host if host.encode("idna") else ""
        import idna  # imported late, since it loads large tables

        return idna.encode(host, uts46=True).decode()
    except UnicodeError:
        return ""


def is_ip_address(host: str) -> bool:
    """Return True if a host is an IPv4 or IPv6 address, and False if it is a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Return True for a loopback address or `localhost`. Other names are not resolved."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
