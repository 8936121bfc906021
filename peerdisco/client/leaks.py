"""Refuses a job that contains a secret, because jobs and their errors are stored unencrypted.

Only the secrets that the current run has declared are searched for.
"""

import os
from collections.abc import Iterable

from peerdisco.client.errors import BadJob
from peerdisco.client.steps.current import current_attempt
from peerdisco.spec.reports.masking import list_forms


def check_pack(pack: bytes) -> None:
    """Raise BadJob if a job pack contains a secret."""
    if find_secret([pack]):
        from peerdisco import jobpack  # It is slow to import.

        name = jobpack.parse(pack, python=None).spec.name
        check_secrets(f"the job {name.partition('@')[0]}", [pack])


def check_secrets(what: str, pieces: Iterable[bytes | memoryview]) -> None:
    """Raise BadJob if data that is about to be stored contains a secret."""
    if name := find_secret(pieces):
        raise BadJob(
            f"{what} contains the value of {name}, which would be stored without encryption. Read "
            f"os.environ[{name!r}] inside the function that needs it, and pass secrets=[{name!r}] "
            "to that function's job"
        )


def find_secret(pieces: Iterable[bytes | memoryview]) -> str:
    """Return the name of a variable whose secret value is in the data, or else ""."""
    attempt = current_attempt()
    secrets = {
        name: list_forms(os.environ.get(name, "")) for name in (attempt.secrets if attempt else ())
    }
    for data in map(bytes, pieces) if secrets else ():
        for name, forms in secrets.items():
            if any(os.fsencode(form) in data for form in forms):
                return name
    return ""
