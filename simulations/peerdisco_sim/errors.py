"""Errors of the simulation itself, as opposed to failures of what it simulates. Pure."""

from __future__ import annotations


class EscapedSimulation(RuntimeError):
    """Raised when simulated code uses something that is not simulated, such as a thread.

    The attempt is also recorded as a failure of the run, because the calling code may swallow the
    exception. Nothing outside the simulation was touched.
    """


class Deadlock(RuntimeError):
    """Something was awaited, but no event is left that could ever complete it."""
