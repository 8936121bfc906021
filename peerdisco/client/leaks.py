"""Refuses a job that contains a secret, because jobs and their errors are stored unencrypted.

The values that count as secrets are those of the current run, and those of the environment
variables that are named like keys.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import quote, unquote, urlsplit

from peerdisco.client.errors import BadJob
from peerdisco.client.steps.current import current_attempt
from peerdisco.client.tagging.tagnames import READ_TOKEN_VARIABLE, WRITE_TOKEN_VARIABLE
from peerdisco_common.urls import OBJECT_STORES

SECRET_BYTES_MIN = 8
"""A shorter value, such as a port or a user name, could be in stored data by chance."""
KEY_CHARACTERS_MIN = 16
"""The minimum length of a value whose variable is only named like a key."""
KEY_ENDINGS = ("KEY", "TOKEN", "SECRET", "PASSWORD")

# Base64 contains slashes too, but no dots, tildes or hyphens beside them.
_PATH = re.compile(
    rf"(~|\.\.?|[A-Za-z]:)[/\\].*|/.*[._-].*|[^:@?]*/[^:@?]*(\.\w{{1,8}}|[._-][^:@?]*/)"
    rf"|({'|'.join((*OBJECT_STORES, 'file', 'tag'))})://[^:@?]*"
)

_passed_values: set[str] = set()


def note_passed(values: Iterable[str | None]) -> None:
    """Note that the user has asked to store these values in jobs, as variables of their tasks."""
    _passed_values.update(value.strip() for value in values if value)


def check_pack(pack: bytes) -> None:
    """Raise BadJob if a job pack contains a secret, other than a key that its `env` passes."""
    if _find_secret([pack]):
        from peerdisco import jobpack  # It is slow to import.

        spec = jobpack.parse(pack, python=None).spec
        passed = [value.strip() for _, value in spec.options.env]
        check_secrets(f"the job {spec.name.partition('@')[0]}", [pack], passed)


def check_secrets(
    what: str, pieces: Iterable[bytes | memoryview], passed: Iterable[str] = ()
) -> None:
    """Raise BadJob if data that is about to be stored contains a secret that is not `passed`."""
    if name := _find_secret(pieces, passed):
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


def _find_secret(pieces: Iterable[bytes | memoryview], passed: Iterable[str] = ()) -> str:
    """Return the name of a variable whose secret value is in the data, or else ""."""
    attempt = current_attempt()
    secrets = {
        name: list_forms(os.environ.get(name, "")) for name in (attempt.secrets if attempt else ())
    }
    keys = _list_keys({*passed, *_passed_values})
    for data in map(bytes, pieces) if secrets or keys else ():
        for name, forms in secrets.items():
            if any(os.fsencode(form) in data for form in forms):
                return name
        for name, key in keys.items():
            if data.count(key) > data.count(b"tag://:%s@" % key) + data.count(b"tag://%s@" % key):
                return name
    return ""


def _list_keys(passed: set[str]) -> dict[str, bytes]:
    """Return the values of the environment variables that are named like keys."""
    keys = {}
    for name in os.environ:
        if name.upper().endswith(KEY_ENDINGS):
            value = os.environ.get(name, "").strip()
            is_exempt = value in passed or name in (READ_TOKEN_VARIABLE, WRITE_TOKEN_VARIABLE)
            if len(value) >= KEY_CHARACTERS_MIN and not (is_exempt or _is_path(value)):
                keys[name] = os.fsencode(value)
    return keys


def _is_path(value: str) -> bool:
    if _PATH.fullmatch(value) or os.path.exists(value):
        return True
    folder = os.path.dirname(value)
    return bool(folder.strip("/")) and os.path.isdir(folder)
