"""The settings of a process that a task may change, and that the next task must not inherit.

They are compared, not restored: a library that the task has imported may rely on its changes.
"""

import _signal  # type: ignore[import-not-found]  # `signal` makes slow enums
import decimal
import locale
import logging
import os
import resource
import signal
import socket
import sys
import warnings

SIGNALS = [
    int(signal.Signals[f"SIG{name}"])
    for name in ("ALRM", "CHLD", "HUP", "INT", "PIPE", "TERM", "USR1", "USR2")
]
LIMITS = [getattr(resource, f"RLIMIT_{name}") for name in ("AS", "CPU", "DATA", "FSIZE", "NOFILE")]


def process_settings() -> tuple[object, ...]:
    """Return a snapshot of the process's settings, to compare with a later one."""
    os.umask(mask := os.umask(0o077))  # it can only be read by setting it
    decimals = decimal.getcontext()
    return (
        vars(os.environb)["_data"].copy(),  # its public copy takes longer than an empty task
        mask,
        os.nice(0),
        list(map(resource.getrlimit, LIMITS)),
        list(map(_signal.getsignal, SIGNALS)),
        signal.getitimer(signal.ITIMER_REAL),
        locale.setlocale(locale.LC_ALL),
        socket.getdefaulttimeout(),
        (decimals.prec, decimals.rounding, dict(decimals.traps)),
        (logging.root.level, logging.root.manager.disable, *logging.root.handlers),
        list(warnings.filters),
        (sys.stdin, sys.stdout, sys.stderr, sys.getrecursionlimit(), *sys.path),
    )
