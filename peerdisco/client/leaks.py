"""Refuses a job that contains a secret, because jobs and their errors are stored unencrypted.

Only the secrets that the current run has declared are searched for.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import quote, unquote, urlsplit

from peerdisco.client.errors import BadJob
from peerdisco.client.steps.current import current_attempt

SECRET_BYTES_MIN = 8
"""A shorter value, such as a port or a user name, could be in stored data by chance."""


def check_pack(pack: bytes) -> None:
    """Raise BadJob if a job pack contains a secret."""
    if _find_secret([pack]):
        from peerdisco import jobpack  # It is slow to import.

        name = jobpack.parse(pack, python=None).spec.name
        check_secrets(f"the job {name.partition('@')[0]}", [pack])


def check_secrets(what: str, pieces: Iterable[bytes | memoryview]) -> None:
    """Raise BadJob if data that is about to be stored contains a secret."""
    if name := _find_secret(pieces):
        raise BadJob(
            f"{what} contains the value of {name}, which would be stored without encryption. Read "
            f"os.environ[{name!r}] inside the function that needs it, and pass secrets=[{name!r}] "
            "to that function's job"
        )


def list_forms(secret: str) -> list[str]:
    """Return the strings that would reveal a secret, or the password in it if it is a URL."""
    values = [secret.strip()]
    with suppress(ValueError):
        password = urlsplit(values[0]).password or ""
        values += [password, unquote(password)]
    forms = []
    for value in values:
        if len(os.fsencode(value)) >= SECRET_BYTES_MIN:
            escaped = (json.dumps(value)[1:-1], repr(value)[1:-1], value.replace('"', '""'))
            forms += [value, quote(os.fsencode(value), safe=""), *escaped]
    return list(dict.fromkeys(forms))


def _find_secret(pieces: Iterable[bytes | memoryview]) -> str:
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
