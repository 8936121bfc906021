"""Modules that belong to the user's program: the nodes lack them, so what they define is sent."""

from __future__ import annotations

import sys


def own_modules() -> tuple[str, ...]:
    """The names of the program's own modules; `__main__` is always among them."""
    cloudpickle = sys.modules.get("cloudpickle")  # if it is not loaded, nothing is registered
    registered = () if cloudpickle is None else cloudpickle.list_registry_pickle_by_value()
    return ("__main__", *sorted(registered))
