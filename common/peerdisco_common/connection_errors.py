"""Human-readable reasons for failed connections."""

from __future__ import annotations

import errno
import os
import socket
import ssl


def reason_of(error: BaseException) -> str:
    """The operating system's message if there is one, also for errors that aiohttp wraps."""
    cause = getattr(error, "os_error", error)
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"the certificate there is not accepted: {cause.verify_message.rstrip('.')}"
    # TLS and DNS errors have their own error numbers: OpenSSL's 1 would be read as EPERM.
    if isinstance(cause, OSError) and not isinstance(cause, ssl.SSLError | socket.gaierror):
        number = cause.errno or 0
        return os.strerror(number) if number in errno.errorcode else str(cause) or _name(cause)
    return getattr(cause, "strerror", None) or str(cause) or _name(cause)


def _name(error: BaseException) -> str:
    return type(error).__name__
