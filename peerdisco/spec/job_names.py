"""The names of jobs, which clients and nodes make in the same way."""

from collections.abc import Callable

from peerdisco_common.rest.disco_urls import stamp

PREFIX_CHARACTERS_MAX = 100


def job_name(prefix: str, now: float, entropy: Callable[[int], bytes]) -> str:
    """Return a new job name of the form `<prefix>@<hex>:<hex>:<hex>`.

    As in Disco, the digits encode the submission time. Random digits follow.
    """
    return f"{prefix}@{stamp(now).replace('-', ':')}{entropy(4).hex()}"
