"""Creates TLS contexts from keys in memory.

This is separate from `tls.py`, whose imports would slow down the start of a mover process.
"""

import os
import ssl
import tempfile
from pathlib import Path


def create_peer_context(
    protocol: ssl._SSLMethod, authority: bytes, chain: bytes, directory: Path | None
) -> ssl.SSLContext:
    """Return a context that presents `chain` and trusts only `authority`. Both are PEM."""
    context = create_context(protocol, chain, directory)
    context.load_verify_locations(cadata=authority.decode())
    return context


def create_context(
    protocol: ssl._SSLMethod, chain: bytes, directory: Path | None
) -> ssl.SSLContext:
    """Return a TLS 1.3 context that presents `chain`, a private key and its certificate as PEM."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # The ssl module loads keys only from files. `mkstemp` creates a file that others cannot read.
    descriptor, name = tempfile.mkstemp(prefix="peerdisco-", dir=directory)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(chain)
        context.load_cert_chain(name)
    finally:
        Path(name).unlink()
    return context
