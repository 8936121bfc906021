"""Human-readable reasons for failed connections."""

import errno
import os
import socket
import ssl


def reason_of(error: BaseException) -> str:
    """Describe a connection error, preferring the operating system's own message.

    Errors that aiohttp has wrapped are unwrapped first.
    """
    cause = getattr(error, "os_error", error)
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"the server's certificate is not accepted: {cause.verify_message.rstrip('.')}"
    # TLS and DNS errors have their own error numbers: OpenSSL's 1 would be read as EPERM.
    if isinstance(cause, OSError) and not isinstance(cause, ssl.SSLError | socket.gaierror):
        number = cause.errno or 0
        return os.strerror(number) if number in errno.errorcode else str(cause) or _name(cause)
    return getattr(cause, "strerror", None) or str(cause) or _name(cause)


def _name(error: BaseException) -> str:
    return type(error).__name__
