"""The options `env` and `secrets`, which set the environment variables of a job's tasks.

A job stores the values of `env`, but only the names of its secrets. `access/secret_store.py` stores
the secrets, and `runner/job_variables.py` passes them to tasks.
"""

import os
import re
from collections.abc import Iterable, Mapping
from typing import Any

from peerdisco.spec.amounts import BadOption
from peerdisco.spec.resources import Variables

ENV_BYTES_MAX = 16 << 10
"""The size of a job's `env`, which is sent with each of its tasks."""
SECRET_BYTES_MAX = 16 << 10
JOB_SECRETS_MAX = 16
SECRET_NAME = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
SECRET_NAME_RULE = "the name of a secret can have up to 128 letters, digits and _ . -"  # noqa: S105
MASK_ONLY = "PEERDISCO_MASK_"
"""Begins the variable of a secret that is masked in a job's output, but that tasks do not receive.

The jobs of a run name the run's secrets in this way.
"""

_VARIABLE = re.compile(r"[A-Za-z_]\w{0,127}", re.ASCII)
_RESERVED = re.compile(r"PEERDISCO(_\w*)?|PYTHON(HASHSEED|PATH|HOME)")
_URL_WITH_PASSWORD = re.compile(r"[\w+]+://[^\s/:@]*:[^\s/]+@")


class MissingSecret(ValueError):
    """A job names a secret that has no value."""


def checked_env(option: str, given: Any) -> Variables | None:
    """Return the variables of `env=`, sorted by name. Raises BadOption."""
    if not isinstance(given, Mapping):
        raise BadOption(f"{option} must map variable names to values, as in {{'MODEL': 'small'}}")
    variables = {}
    for name, value in given.items():
        _check_variable(option, name)
        text = os.fspath(value) if isinstance(value, os.PathLike) else value
        if not is_valid_value(text):
            raise BadOption(
                f"the value of {name} in {option} must be a valid string without null characters; "
                f"got a value of the type {type(value).__name__}"
            )
        variables[name] = text
    if sum(len(f"{name}={text}".encode()) for name, text in variables.items()) > ENV_BYTES_MAX:
        raise BadOption(
            f"{option} can have at most {ENV_BYTES_MAX >> 10} KiB: send larger values in "
            "required_files"
        )
    return tuple(sorted(variables.items())) or None


def checked_secrets(option: str, given: Any) -> Variables | None:
    """Return each variable of `secrets=` with the name of its secret. Raises BadOption.

    No error repeats what was given, since a user may have passed a value in place of a name.
    """
    if isinstance(given, str):  # as on the command line: NAME,VARIABLE=NAME
        terms = (term.strip().partition("=") for term in given.split(","))
        pairs = [(variable, name or variable) for variable, _, name in terms if variable]
    elif isinstance(given, Mapping):
        pairs = list(given.items())
    elif isinstance(given, Iterable):
        pairs = [(name, name) for name in given]
    else:
        raise BadOption(f"{option} must be a list of names, or a mapping from variables to names")
    for variable, name in pairs:
        _check_variable(option, variable)
        if not (isinstance(name, str) and SECRET_NAME.fullmatch(name)):
            raise BadOption(f"{option} takes names, not values: {SECRET_NAME_RULE}")
    if len(pairs) > JOB_SECRETS_MAX:
        raise BadOption(
            f"a job can have at most {JOB_SECRETS_MAX} secrets: name only those that it needs"
        )
    return tuple(sorted(dict(pairs).items())) or None


def find_passwords(env: Variables) -> Variables:
    """Return the variables of `env=` that hold a URL with a password."""
    return tuple((name, value) for name, value in env if _URL_WITH_PASSWORD.match(value))


def is_valid_value(value: object) -> bool:
    """Return True if a value can be sent as UTF-8, and be put into an environment."""
    return isinstance(value, str) and not re.search("[\0\ud800-\udfff]", value)


def secrets_from(environment: Mapping[str, str], secrets: Variables) -> Variables:
    """Look secrets up in a program's own environment, for jobs that run without a cluster.

    A secret is found under its own name, or else under that of its variable.
    """
    found = []
    for variable, name in secrets:
        value = environment.get(name) or environment.get(variable)
        if not value or not is_valid_value(value):
            raise MissingSecret(
                f"the secret for {variable} is missing. Without a cluster, secrets come from the "
                f"environment of your program: set {variable} there"
            )
        found.append((variable, value))
    return tuple(found)


def _check_variable(option: str, name: object) -> None:
    if not (isinstance(name, str) and _VARIABLE.fullmatch(name)):
        raise BadOption(
            f"{option} names an invalid variable: use letters, digits and _, as in OPENAI_API_KEY"
        )
    if _RESERVED.fullmatch(name):
        raise BadOption(f"{option} cannot set {name}, which the nodes set for their tasks")
