"""Settings from files: the machine's, then the user's, which take precedence.

A file is TOML. Its keys are the options that start a node, without their dashes, and `peer`, the
cluster that commands and programs use. The environment and options on the command line override
all files; `peerdisco config` shows each value and where it comes from.
"""

from __future__ import annotations

import os
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from peerdisco.errors import ConfigurationError

SYSTEM_FILE = "/etc/peerdisco/config.toml"
VARIABLE = "PEERDISCO_CONFIG"
"""The environment variable that names a file to read instead of the usual ones; empty for none."""
PEER = "peer"
SET = "set"
LABELS = "labels"


@dataclass(frozen=True, slots=True)
class FileSetting:
    """A value and the file that it is from."""

    value: str | int | float | bool
    file: str


def read_configuration() -> Mapping[str, FileSetting]:
    """Read all files; entries of the table `set` get names like `set.storage.low_bytes`.

    Files that this user may not read are skipped. Raises ConfigurationError.
    """
    found: dict[str, FileSetting] = {}
    for file in _files():
        for name, value in _entries("", _read(file), file):
            if name in found and found[name].file == file:  # TOML sees two spellings as two keys
                raise ConfigurationError(f"{file}: {name} is set twice; remove one")
            found[name] = FileSetting(value, file)
    return found


def user_file() -> str:
    """The path of this user's file."""
    folder = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return f"{folder}/peerdisco/config.toml"


def _files() -> tuple[str, ...]:
    named = os.environ.get(VARIABLE)
    if named is not None:
        return (named,) if named else ()
    return tuple(dict.fromkeys((SYSTEM_FILE, user_file())))


def _read(file: str) -> Mapping[str, object]:
    try:
        with open(file, encoding="utf-8-sig") as stream:
            return tomllib.loads(stream.read())
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        if VARIABLE in os.environ:
            raise
        return {}
    except (ValueError, RecursionError) as error:  # neither UTF-8 nor TOML
        raise ConfigurationError(f"{file} is not valid TOML: {error}") from error


def _entries(
    prefix: str, table: Mapping[str, object], file: str
) -> Iterator[tuple[str, str | int | float | bool]]:
    for key, value in table.items():
        # The names of settings have underscores, those of options dashes.
        name = prefix + key if prefix else key.lower().replace("_", "-")
        if isinstance(value, dict) and (prefix or name == SET):
            yield from _entries(f"{name}.", value, file)
        elif name == SET:
            raise ConfigurationError(f"{file}: {SET} must be a table: [{SET}], then NAME = VALUE")
        elif isinstance(value, str) and "\0" in value:
            raise ConfigurationError(f"{file}: {name} must not contain the character NUL")
        elif isinstance(value, str | int | float | bool):
            yield name, value
        elif name == LABELS and isinstance(value, list):
            yield name, ",".join(map(str, value))
        else:
            raise ConfigurationError(f"{file}: {name} must be a string, a number, true or false")
