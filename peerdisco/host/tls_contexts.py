"""TLS contexts from keys in memory; not in `tls.py`, whose imports would slow a mover's start."""

from __future__ import annotations

import os
import ssl
import tempfile
from pathlib import Path


def peer_context(
    protocol: ssl._SSLMethod, authority: bytes, chain: bytes, directory: Path | None
) -> ssl.SSLContext:
    """A context that shows the chain, and trusts only the authority; both are PEM."""
    context = context_of(protocol, chain, directory)
    context.load_verify_locations(cadata=authority.decode())
    return context


def context_of(protocol: ssl._SSLMethod, chain: bytes, directory: Path | None) -> ssl.SSLContext:
    """A context with a key and its certificate, which are in a private file while it loads them."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    descriptor, name = tempfile.mkstemp(prefix="peerdisco-", dir=directory)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(chain)
        context.load_cert_chain(name)
    finally:
        Path(name).unlink()
    return context
