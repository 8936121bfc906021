"""The program uv, as clients and nodes call it: where it is, its settings, and what it prints.

uv does not read pip's configuration, where most machines name their index. So that is translated:
how to reach a host always, and the indexes unless uv has one configured.
"""

from __future__ import annotations

import configparser
import os
import re
import shutil
import ssl
import sys
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import unquote, urlsplit

MISSING = "uv is not installed: pip install '.[packages]' in your clone of peerdisco"

_OWN_INDEX_VARIABLES = (
    "UV_DEFAULT_INDEX",
    "UV_EXTRA_INDEX_URL",
    "UV_FIND_LINKS",
    "UV_INDEX",
    "UV_INDEX_URL",
)
_OWN_INDEX_SETTING = re.compile(
    r"^[\s\[]*((extra-|no-)?index(-url)?|find-links)\s*[=\]]", re.MULTILINE
)
_PYPI = "https://pypi.org/simple"
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
_UNREACHABLE = re.compile(r"error sending request for url \((\S+)\)")
_URL = re.compile(
    r"(\b[a-z][a-z0-9+]*://)(?:[^/\s]*@|[^/\s:]*:\S*@)?([^\s?`'\"]*)(?:\?[^\s`'\")]*)?",
    re.IGNORECASE,
)
_CUT_LOGIN = re.compile(r"://[^/\s:\[]+:(?!\d+(?![\w-]))[^\s`'\"]+")
"""Matches a URL that uv has cut at a `#` or `?` in its password, so that it lacks the `@`."""


def find_uv() -> str | None:
    """The path of uv: the one installed with peerdisco, else one on the PATH."""
    try:
        from uv import find_uv_bin

        return find_uv_bin()
    except (ImportError, FileNotFoundError):
        return shutil.which("uv")


class Settings:
    """uv's options and variables for this machine's indexes. Writes to `scratch`; raises OSError.

    Credentials are in the variables only, since every user can see the arguments of a process.
    """

    def __init__(self, scratch: Path) -> None:
        pip = _pip_settings()
        self.options: list[str] = []
        self.variables = {**os.environ, **_proxies(pip), **_identity(pip), **_trust(pip, scratch)}
        self.trust(pip.get("trusted-host", "").split())
        self._indexes: list[str] = []
        self._links: list[str] = []
        if _has_own_index():
            return
        if pip.get("no-index", "").lower() not in ("1", "y", "yes", "t", "true", "on"):
            first = _locations(pip.get("index-url") or pip.get("pypi-url", "")) or [_PYPI]
            self._indexes = first + _locations(pip.get("extra-index-url", ""))
        self._links = _locations(pip.get("find-links", ""))
        self._name_sources()
        if constraints := _locations(pip.get("constraint", "")):
            self.variables.setdefault("UV_CONSTRAINT", " ".join(constraints))

    def trust(self, hosts: list[str]) -> None:
        """Skip the check of certificates for these hosts, each `host` or `host:port`."""
        if hosts:
            known = self.variables.get("UV_INSECURE_HOST", "").split()
            self.variables["UV_INSECURE_HOST"] = " ".join([*known, *hosts])

    def skip_unreachable(self, said: str) -> str:
        """Drop the index that uv's output reports as unreachable, as pip does; return its host.

        Nothing is dropped if PyPI would remain: a stranger may have a private package's name there.
        """
        site = _site(found[1]) if (found := _UNREACHABLE.search(said)) else ""
        sources = [*self._indexes, *self._links]
        others = [one for one in sources if _site(one) != site]
        if not site or others in ([], sources) or _site(_PYPI) in map(_site, others):
            return ""
        self._indexes = [one for one in self._indexes if one in others]
        self._links = [one for one in self._links if one in others]
        self._name_sources()
        return site

    def leave_indexes_to(self, options: list[str]) -> None:
        self.options, self._indexes, self._links = options, [], []
        for name in (*_OWN_INDEX_VARIABLES, "UV_CONFIG_FILE"):
            self.variables.pop(name, None)

    def leave_first_index(self) -> None:
        """Drop pip.conf's main index: as in pip, that of a requirements file replaces it."""
        if self._indexes:
            self._indexes[0] = _PYPI  # PyPI is uv's default, and is not passed on
            self._name_sources()

    def _name_sources(self) -> None:
        self.options = [] if self._indexes else ["--no-index"]
        for name, value in (
            ("UV_INDEX_URL", "".join(one for one in self._indexes[:1] if one != _PYPI)),
            ("UV_EXTRA_INDEX_URL", " ".join(self._indexes[1:])),
            ("UV_FIND_LINKS", ",".join(one.replace(",", "%2C") for one in self._links)),
        ):
            self.variables.pop(name, None)
            self.variables |= {name: value} if value else {}
        if self._indexes[1:]:  # pip searches all indexes, so uv must too
            self.variables.setdefault("UV_INDEX_STRATEGY", "unsafe-best-match")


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
    files = list(uv_files())
    if os.environ.get("UV_CONFIG_FILE"):
        files = files[:1]
    elif os.environ.get("UV_NO_CONFIG"):
        files = []
    readable = (file for file in files if os.access(file, os.R_OK))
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
    """Read the settings that `pip install` would use, from its files and variables."""
    parser = configparser.RawConfigParser(strict=False)
    for file in pip_files():
        try:
            parser.read(file, encoding="utf-8")
        except (configparser.Error, ValueError):  # not logged: it may quote a password
            continue
    found = [
        item for name in ("global", "install") if name in parser for item in parser.items(name)
    ]
    found += [(name[4:], value) for name, value in os.environ.items() if name.startswith("PIP_")]
    return {name.lower().replace("_", "-").lstrip("-"): value for name, value in found if value}


def _locations(setting: str) -> list[str]:
    """The locations as URLs, without missing paths: pip ignores those, but uv does not."""
    urls = [one if "://" in one else Path(_path(one)).as_uri() for one in _words(setting)]
    return [url for url in urls if not url.startswith("file:") or os.path.exists(_path_of_url(url))]


def _words(setting: str) -> list[str]:
    return [re.sub(r"^file:/(?!/)", "file:///", one) for one in setting.split()]


def _path_of_url(url: str) -> str:
    return unquote(urlsplit(url).path)


def _path(text: str) -> str:
    return os.path.abspath(os.path.expanduser(text))


def _site(url: str) -> str:
    return urlsplit(url).netloc.rpartition("@")[2].lower()


def _proxies(pip: Mapping[str, str]) -> dict[str, str]:
    """The proxy variables in both cases: Python prefers lower case, and uv upper case."""
    found = urllib.request.getproxies_environment()
    if proxy := pip.get("proxy"):
        found = {"http": proxy, "https": proxy, "no": ""}
    elif "all" in found:
        found = {"http": found["all"], "https": found["all"], **found}
    small = {f"{name}_proxy": found[name] for name in ("http", "https", "no") if name in found}
    return small | {name.upper(): value for name, value in small.items()}


def _identity(pip: Mapping[str, str]) -> dict[str, str]:
    """The variables for this machine's credentials: its client certificate and `.netrc`."""
    files = {
        "SSL_CLIENT_CERT": os.environ.get("SSL_CLIENT_CERT") or pip.get("client-cert"),
        "NETRC": os.environ.get("NETRC"),
    }
    found = {name: _path(file) for name, file in files.items() if file}
    if pip.get("keyring-provider") in ("subprocess", "import"):
        found["UV_KEYRING_PROVIDER"] = os.environ.get("UV_KEYRING_PROVIDER", "subprocess")
    return found


def _trust(pip: Mapping[str, str], scratch: Path) -> dict[str, str]:
    """Bundle all authorities that pip trusts into a file; return the variables that tell uv."""
    names = ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE")
    bundle, of_curl, of_system = map(os.environ.get, names)
    named = [_path(one) for one in (bundle or of_curl, pip.get("cert")) if one]
    if sys.platform == "darwin" and not named:  # the keychain is no file
        return {"UV_SYSTEM_CERTS": os.environ.get("UV_SYSTEM_CERTS", "1")}
    usual, folders = ssl.get_default_verify_paths(), os.environ.get("SSL_CERT_DIR")
    places = [*named, of_system or usual.cafile, *(folders or usual.capath or "").split(os.pathsep)]
    if not (of_system or folders) and (spec := find_spec("pip")) and spec.origin:
        places.append(os.path.join(os.path.dirname(spec.origin), "_vendor/certifi/cacert.pem"))
    found: dict[bytes, None] = {}
    for place in map(Path, filter(None, places)):
        for file in place.glob("*") if os.path.isdir(place) else [place]:
            with suppress(OSError):
                found |= dict.fromkeys(_CERTIFICATE.findall(file.read_bytes()))
    if not found:  # uv has authorities of its own
        return {}
    (file := scratch / "authorities.pem").write_bytes(b"\n".join([*found, b""]))
    return {"SSL_CERT_FILE": str(file)}
