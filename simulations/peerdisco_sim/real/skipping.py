"""Why a fault is not inflicted."""

from __future__ import annotations


class Skipped(Exception):
    """This fault cannot be inflicted here or now; the message says why."""


class NotNow(Skipped):
    """No node matches the target at the moment; a little later one may."""
