"""The settings of a process that a task may change, and that the next task must not inherit.

They are compared, not restored: a library that the task has imported may rely on its changes.
"""

from __future__ import annotations

import decimal
import locale
import logging
import os
import resource
import signal
import socket
import sys
import warnings

SIGNALS = ("SIGALRM", "SIGCHLD", "SIGHUP", "SIGINT", "SIGPIPE", "SIGTERM", "SIGUSR1", "SIGUSR2")
LIMITS = ("RLIMIT_AS", "RLIMIT_CPU", "RLIMIT_DATA", "RLIMIT_FSIZE", "RLIMIT_NOFILE")


def process_settings() -> tuple[object, ...]:
    """Return a snapshot of the process's settings, to compare with a later one."""
    os.umask(mask := os.umask(0o077))  # it can only be read by setting it
    decimals = decimal.getcontext()
    return (
        dict(os.environb),
        mask,
        os.nice(0),
        [resource.getrlimit(getattr(resource, name)) for name in LIMITS],
        [signal.getsignal(getattr(signal, name)) for name in SIGNALS],
        signal.getitimer(signal.ITIMER_REAL),
        locale.setlocale(locale.LC_ALL),
        socket.getdefaulttimeout(),
        (decimals.prec, decimals.rounding, dict(decimals.traps)),
        (logging.root.level, logging.root.manager.disable, *logging.root.handlers),
        list(warnings.filters),
        (sys.stdin, sys.stdout, sys.stderr, sys.getrecursionlimit(), *sys.path),
    )
