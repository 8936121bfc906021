"""The program uv, as clients and nodes call it: where it is, its settings, and what it prints.

uv does not read pip's configuration, where most machines name their index. So that is translated,
unless uv has been told of an index itself.
"""

from __future__ import annotations

import configparser
import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

MISSING = "uv is not installed: pip install '.[packages]' in your clone of peerdisco"

_OWN_INDEX_VARIABLES = (
    "UV_CONFIG_FILE",
    "UV_DEFAULT_INDEX",
    "UV_EXTRA_INDEX_URL",
    "UV_FIND_LINKS",
    "UV_INDEX",
    "UV_INDEX_URL",
    "UV_NO_CONFIG",
)
_OWN_INDEX_SETTING = re.compile(
    r"^[\s\[]*((extra-|no-)?index(-url)?|find-links)\s*[=\]]", re.MULTILINE
)
_FROM_PIP = {
    "index-url": ("UV_INDEX_URL", " "),
    "extra-index-url": ("UV_EXTRA_INDEX_URL", " "),
    "find-links": ("UV_FIND_LINKS", ","),
    "constraint": ("UV_CONSTRAINT", " "),
    "trusted-host": ("UV_INSECURE_HOST", " "),
    "cert": ("SSL_CERT_FILE", " "),
    "client-cert": ("SSL_CLIENT_CERT", " "),
    "proxy": ("ALL_PROXY", " "),
}
"""For each setting of pip, uv's variable and what separates its values."""
_URL = re.compile(
    r"(\b[a-z][a-z0-9+]*://)(?:[^/\s]*@|[^/\s:]*:\S*@)?([^\s?`'\"]*)(?:\?[^\s`'\")]*)?",
    re.IGNORECASE,
)
_CUT_LOGIN = re.compile(r"://[^/\s:\[]+:(?!\d+(?![\w-]))[^\s`'\"]+")
"""What uv shows of a URL whose password has a `#` or `?`: all before that, so without the `@`."""


def find_uv() -> str | None:
    """The path of the program: that of this installation, else one on the PATH."""
    try:
        from uv import find_uv_bin

        return find_uv_bin()
    except (ImportError, FileNotFoundError):
        return shutil.which("uv")


def uv_settings() -> tuple[list[str], dict[str, str]]:
    """The options that uv needs to reach this machine's indexes, and all its variables.

    Credentials are in the variables only, since every user can see the arguments of a process.
    """
    variables = dict(os.environ)
    if _has_own_index():
        return [], variables
    pip = _pip_settings()
    for name, (variable, separator) in _FROM_PIP.items():
        values = pip.get(name, "").split()
        if name.endswith(("index-url", "links", "constraint")):
            values = [one for one in values if _exists(one)]  # pip ignores these, and uv fails
        if values:
            variables.setdefault(variable, separator.join(values))
    if "UV_EXTRA_INDEX_URL" in variables:  # it is set up for pip, which looks at all indexes
        variables.setdefault("UV_INDEX_STRATEGY", "unsafe-best-match")
    is_offline = pip.get("no-index", "").lower() in ("1", "true", "yes", "on")
    return ["--no-index"] if is_offline else [], variables


def without_credentials(text: str) -> str:
    """A text whose URLs have no user, password or query."""
    return _CUT_LOGIN.sub("://****", _URL.sub(r"\1\2", text))


def uv_files() -> Iterator[Path]:
    """Where uv looks for the settings of the machine and the user."""
    if named := os.environ.get("UV_CONFIG_FILE"):
        yield Path(named)
    for folder in ("/etc", *_config_folders()):
        yield Path(folder, "uv", "uv.toml")


def _config_folders() -> list[str]:
    own = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return [*(os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(os.pathsep), own]


def _has_own_index() -> bool:
    if any(map(os.environ.get, _OWN_INDEX_VARIABLES)):
        return True
    readable = (file for file in uv_files() if os.access(file, os.R_OK))
    return any(_OWN_INDEX_SETTING.search(file.read_text(errors="replace")) for file in readable)


def pip_files() -> list[str]:
    """Where pip looks for its settings; later files override earlier ones."""
    named, home = os.environ.get("PIP_CONFIG_FILE", ""), os.path.expanduser("~")
    *shared, own = (f"{folder}/pip" for folder in _config_folders())
    on_mac = f"{home}/Library/Application Support/pip"
    folders = (*shared, "/etc", f"{home}/.pip", on_mac, own, sys.prefix)
    files = [*(f"{one}/pip.conf" for one in folders), *filter(None, [named])]
    return [] if named == os.devnull else files


def _pip_settings() -> dict[str, str]:
    """What `pip install` would use."""
    parser = configparser.RawConfigParser(strict=False)
    for file in pip_files():
        try:
            parser.read(file, encoding="utf-8")
        except (configparser.Error, ValueError):  # pip reports it; the text may hold a password
            continue
    found = [
        item for name in ("global", "install") if name in parser for item in parser.items(name)
    ]
    found += [(name[4:], value) for name, value in os.environ.items() if name.startswith("PIP_")]
    return {name.lower().replace("_", "-"): value for name, value in found}


def _exists(location: str) -> bool:
    if location.startswith("file:"):
        return os.path.exists(unquote(urlsplit(location).path))
    return "://" in location or os.path.exists(location)
