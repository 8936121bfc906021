"""Errors of the simulation itself, as opposed to failures of what it simulates. Pure."""

from __future__ import annotations


class EscapedSimulation(RuntimeError):
    """Code inside the world used something that the world does not simulate.

    The attempt is also recorded as a failure of the world, since the code that made it may
    swallow the exception. Nothing outside was touched.
    """


class Deadlock(RuntimeError):
    """Something was awaited, but no event is left that could ever complete it."""
