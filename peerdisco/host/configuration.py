"""Reads the configuration files: the system's file, and the user's file, which overrides it.

The files are TOML. Their keys are the node's command-line options without the leading dashes,
`peer`, which names the cluster that commands and programs connect to, and `packages`, the default
for that option of jobs. Environment variables and the command line override both files.
`peerdisco config` shows each value and its origin.
"""

import os
import tomllib
from collections.abc import Iterator, Mapping

import msgspec

from peerdisco.errors import ConfigurationError
from peerdisco_common.local_paths import is_windows

SYSTEM_FILE = "/etc/peerdisco/config.toml"
VARIABLE = "PEERDISCO_CONFIG"
"""The environment variable that names the only file to read. If it is empty, no file is read."""
PEER = "peer"
PACKAGES = "packages"
SET = "set"
LABELS = "labels"


class FileSetting(msgspec.Struct, frozen=True):
    """A configured value, with the path of the file that sets it."""

    value: str | int | float | bool
    file: str


def read_configuration() -> Mapping[str, FileSetting]:
    """Return the merged settings of all configuration files, by name.

    Entries of the table `set` have names like `set.storage.low_bytes`. A file that is missing or
    unreadable is skipped, unless `PEERDISCO_CONFIG` names it, in which case OSError is raised.
    Raises ConfigurationError if a file is invalid.
    """
    settings: dict[str, FileSetting] = {}
    for file in _list_files():
        for name, value in _flatten("", _read(file), file):
            # TOML accepts both `http-port` and `http_port` in one file, but they are one option.
            if name in settings and settings[name].file == file:
                raise ConfigurationError(f"{file}: {name} is set twice; remove one")
            settings[name] = FileSetting(value, file)
    return settings


def user_file() -> str:
    """Return the path of the current user's configuration file, which may not exist."""
    folder = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return f"{folder}/peerdisco/config.toml"


def _list_files() -> tuple[str, ...]:
    explicit_file = os.environ.get(VARIABLE)
    if explicit_file is not None:
        return (explicit_file,) if explicit_file else ()
    if is_windows():  # There, any user could create the system's file.
        return (user_file(),)
    return tuple(dict.fromkeys((SYSTEM_FILE, user_file())))


def _read(file: str) -> Mapping[str, object]:
    try:
        with open(file, encoding="utf-8-sig") as stream:
            return tomllib.loads(stream.read())
    except FileNotFoundError, NotADirectoryError, PermissionError:
        if VARIABLE in os.environ:
            raise
        return {}
    except (ValueError, RecursionError) as error:  # ValueError includes invalid UTF-8
        raise ConfigurationError(f"{file} is not valid TOML: {error}") from error


def _flatten(
    prefix: str, table: Mapping[str, object], file: str
) -> Iterator[tuple[str, str | int | float | bool]]:
    """Validate a TOML table and yield its (name, value) pairs, joining nested names with dots."""
    for key, value in table.items():
        # Options are spelled with dashes, but the settings under `set` keep their underscores.
        name = prefix + key if prefix else key.lower().replace("_", "-")
        if isinstance(value, dict) and (prefix or name == SET):
            yield from _flatten(f"{name}.", value, file)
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
