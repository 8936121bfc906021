"""Identifies the modules that belong to the user's program.

The nodes do not have these modules, so their definitions are sent with the job.
"""

import sys


def own_modules() -> tuple[str, ...]:
    """Return the names of the user's own modules, including `__main__`."""
    cloudpickle = sys.modules.get("cloudpickle")  # if it is not loaded, nothing is registered
    registered = () if cloudpickle is None else cloudpickle.list_registry_pickle_by_value()
    return ("__main__", *sorted(registered))
