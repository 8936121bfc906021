"""The setting `packages`, which applies to jobs that are submitted without that option."""

import os
from contextlib import suppress

from peerdisco.errors import ConfigurationError
from peerdisco.host.configuration import PACKAGES, read_configuration
from peerdisco.spec.option_checks import SAME

VARIABLE = "PEERDISCO_PACKAGES"


def read_default_packages() -> tuple[str, str]:
    """Return the configured default of the option `packages`, and where it was set.

    The default is "same" or "". Raises ConfigurationError for any other value.
    """
    value: object = ""
    origin = "default"
    if VARIABLE in os.environ:
        value = os.environ[VARIABLE]
        origin = VARIABLE
    else:
        # A program that names its cluster does not depend on valid files.
        with suppress(ConfigurationError, OSError):
            if entry := read_configuration().get(PACKAGES):
                value, origin = entry.value, entry.file
    if value not in ("", SAME):
        raise ConfigurationError(
            f'{origin}: {PACKAGES} must be "{SAME}" or empty. Pass requirements to the job itself'
        )
    return str(value), origin
