"""Locates and configures the package installer uv, for both clients and nodes.

Most machines name their package index in pip's configuration, which uv does not read. This module
translates it. Proxies and certificates are always translated. Indexes are translated only if uv has
no index configured itself.
"""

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

from peerdisco_common.local_paths import from_url_path, is_windows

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
    """Return the path of uv, or None. A uv installed with peerdisco is preferred to one on PATH."""
    try:
        from uv import find_uv_bin

        return find_uv_bin()
    except ImportError, FileNotFoundError:
        return shutil.which("uv")


class Settings:
    """The options and environment variables that make uv use this machine's package indexes.

    Credentials appear only in `variables`, because every user can see a process's arguments. The
    constructor writes a certificate bundle to the folder `scratch`, and may raise OSError.
    """

    def __init__(self, scratch: Path) -> None:
        pip = _read_pip_settings()
        self.options: list[str] = []
        self.variables = {
            **os.environ,
            **_proxy_variables(pip),
            **_credential_variables(pip),
            **_bundle_authorities(pip, scratch),
        }
        self.trust(pip.get("trusted-host", "").split())
        self._indexes: list[str] = []
        self._links: list[str] = []
        if _has_own_index():
            return
        if pip.get("no-index", "").lower() not in ("1", "y", "yes", "t", "true", "on"):
            main = _parse_locations(pip.get("index-url") or pip.get("pypi-url", "")) or [_PYPI]
            self._indexes = main + _parse_locations(pip.get("extra-index-url", ""))
        self._links = _parse_locations(pip.get("find-links", ""))
        self._apply_sources()
        if constraints := _parse_locations(pip.get("constraint", "")):
            self.variables.setdefault("UV_CONSTRAINT", " ".join(constraints))

    def trust(self, hosts: list[str]) -> None:
        """Disable certificate verification for these hosts, each `host` or `host:port`."""
        if hosts:
            trusted = self.variables.get("UV_INSECURE_HOST", "").split()
            self.variables["UV_INSECURE_HOST"] = " ".join([*trusted, *hosts])

    def skip_unreachable(self, uv_output: str) -> str:
        """Stop using a package index that `uv_output` reports as unreachable, as pip would.

        Returns the host of the dropped index, or "" if nothing was dropped.
        """
        match = _UNREACHABLE.search(uv_output)
        host = _parse_host(match[1]) if match else ""
        sources = [*self._indexes, *self._links]
        remaining = [url for url in sources if _parse_host(url) != host]
        if not host or not remaining or remaining == sources:
            return ""
        # Never fall back to PyPI, where a stranger may own the name of a private package.
        if _parse_host(_PYPI) in map(_parse_host, remaining):
            return ""
        self._indexes = [url for url in self._indexes if url in remaining]
        self._links = [url for url in self._links if url in remaining]
        self._apply_sources()
        return host

    def replace_indexes(self, options: list[str]) -> None:
        """Ignore this machine's indexes, and pass these command-line options to uv instead."""
        self.options = options
        self._indexes = []
        self._links = []
        for name in (*_OWN_INDEX_VARIABLES, "UV_CONFIG_FILE"):
            self.variables.pop(name, None)

    def drop_main_index(self) -> None:
        """Stop using pip's main package index, so that a requirements file can name another."""
        if self._indexes:
            self._indexes[0] = _PYPI  # PyPI is uv's default, and is not passed on
            self._apply_sources()

    def _apply_sources(self) -> None:
        """Update uv's options and environment variables from the package indexes and find-links."""
        self.options = [] if self._indexes else ["--no-index"]
        main_index, *extra_indexes = self._indexes or [_PYPI]
        for name, value in (
            ("UV_INDEX_URL", "" if main_index == _PYPI else main_index),
            ("UV_EXTRA_INDEX_URL", " ".join(extra_indexes)),
            ("UV_FIND_LINKS", ",".join(url.replace(",", "%2C") for url in self._links)),
        ):
            self.variables.pop(name, None)
            if value:
                self.variables[name] = value
        if extra_indexes:  # pip searches all indexes, so uv must too
            self.variables.setdefault("UV_INDEX_STRATEGY", "unsafe-best-match")


def without_credentials(text: str) -> str:
    """Return the text with the user name, password and query removed from every URL."""
    return _CUT_LOGIN.sub("://****", _URL.sub(r"\1\2", text))


def uv_files() -> Iterator[Path]:
    """Yield the paths at which uv looks for the system's and the user's configuration."""
    if explicit_file := os.environ.get("UV_CONFIG_FILE"):
        yield Path(explicit_file)
    for folder in ("/etc", *_config_folders()):
        yield Path(folder, "uv", "uv.toml")


def _config_folders() -> list[str]:
    """Return the system's XDG configuration folders, followed by the user's folder."""
    if is_windows():
        return [os.environ.get("PROGRAMDATA", ""), os.environ.get("APPDATA", "")]
    user_folder = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return [*(os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(os.pathsep), user_folder]


def _has_own_index() -> bool:
    """Return True if uv's own variables or configuration files say where to find packages."""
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
    """Return the paths of pip's configuration files. Later files override earlier files."""
    explicit_file = os.environ.get("PIP_CONFIG_FILE", "")
    if explicit_file == os.devnull:
        return []
    home = os.path.expanduser("~")
    *system_folders, user_folder = (f"{folder}/pip" for folder in _config_folders())
    macos_folder = f"{home}/Library/Application Support/pip"
    folders = (*system_folders, "/etc", f"{home}/.pip", macos_folder, user_folder, sys.prefix)
    files = [f"{folder}/pip.conf" for folder in folders]
    if is_windows():
        bases = (os.environ.get("PROGRAMDATA"), home, os.environ.get("APPDATA"))
        files = [*(f"{base}/pip/pip.ini" for base in bases if base), f"{sys.prefix}/pip.ini"]
    return [*files, explicit_file] if explicit_file else files


def _read_pip_settings() -> dict[str, str]:
    """Read the settings that `pip install` would use, from its files and variables."""
    parser = configparser.RawConfigParser(strict=False)
    for file in pip_files():
        with suppress(configparser.Error, ValueError):  # not logged: it may quote a password
            parser.read(file, encoding="utf-8")
    items = [
        item for name in ("global", "install") if name in parser for item in parser.items(name)
    ]
    items += [(name[4:], value) for name, value in os.environ.items() if name.startswith("PIP_")]
    return {name.lower().replace("_", "-").lstrip("-"): value for name, value in items if value}


def _parse_locations(setting: str) -> list[str]:
    """Convert a whitespace-separated list of paths and URLs to URLs.

    Local paths that do not exist are dropped, because pip ignores them but uv does not.
    """
    urls = []
    for word in setting.split():
        location = re.sub(r"^file:/(?!/)", "file:///", word)
        url = location if "://" in location else Path(_expand_path(location)).as_uri()
        if not url.startswith("file:") or os.path.exists(
            from_url_path(unquote(urlsplit(url).path))
        ):
            urls.append(url)
    return urls


def _expand_path(path: str) -> str:
    return os.path.abspath(os.path.expanduser(path))


def _parse_host(url: str) -> str:
    return urlsplit(url).netloc.rpartition("@")[2].lower()


def _proxy_variables(pip: Mapping[str, str]) -> dict[str, str]:
    """Return the proxy variables in lower case for Python, and in upper case for uv."""
    proxies = urllib.request.getproxies_environment()
    if proxy := pip.get("proxy"):
        proxies = {"http": proxy, "https": proxy, "no": ""}
    elif "all" in proxies:
        proxies = {"http": proxies["all"], "https": proxies["all"], **proxies}
    lower = {f"{name}_proxy": proxies[name] for name in ("http", "https", "no") if name in proxies}
    return lower | {name.upper(): value for name, value in lower.items()}


def _credential_variables(pip: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that point uv to the client certificate, `.netrc` and keyring."""
    files = {
        "SSL_CLIENT_CERT": os.environ.get("SSL_CLIENT_CERT") or pip.get("client-cert"),
        "NETRC": os.environ.get("NETRC"),
    }
    variables = {name: _expand_path(file) for name, file in files.items() if file}
    if pip.get("keyring-provider") in ("subprocess", "import"):
        variables["UV_KEYRING_PROVIDER"] = os.environ.get("UV_KEYRING_PROVIDER", "subprocess")
    return variables


def _bundle_authorities(pip: Mapping[str, str], scratch: Path) -> dict[str, str]:
    """Write all CA certificates that pip trusts to one file, and return the variables for uv."""
    requests_bundle = os.environ.get("REQUESTS_CA_BUNDLE") or os.environ.get("CURL_CA_BUNDLE")
    bundles = [_expand_path(path) for path in (requests_bundle, pip.get("cert")) if path]
    if sys.platform == "darwin" and not bundles:  # the keychain cannot be read as a file
        return {"UV_SYSTEM_CERTS": os.environ.get("UV_SYSTEM_CERTS", "1")}
    certificates = _read_certificates([*bundles, *_default_certificate_paths()])
    if not certificates:  # uv then uses its built-in authorities
        return {}
    bundle = scratch / "authorities.pem"
    bundle.write_bytes(b"\n".join([*certificates, b""]))
    return {"SSL_CERT_FILE": str(bundle)}


def _default_certificate_paths() -> list[str]:
    """Return the files and folders that hold the system's and pip's own CA certificates."""
    defaults = ssl.get_default_verify_paths()
    file = os.environ.get("SSL_CERT_FILE")
    folders = os.environ.get("SSL_CERT_DIR")
    paths = [file or defaults.cafile, *(folders or defaults.capath or "").split(os.pathsep)]
    if not (file or folders):
        spec = find_spec("pip")
        if spec and spec.origin:
            paths.append(os.path.join(os.path.dirname(spec.origin), "_vendor/certifi/cacert.pem"))
    return [path for path in paths if path]


def _read_certificates(paths: list[str]) -> list[bytes]:
    """Return the distinct PEM certificates in these files and folders, skipping unreadable ones."""
    certificates: list[bytes] = []
    for path in map(Path, paths):
        for file in path.glob("*") if os.path.isdir(path) else [path]:
            with suppress(OSError):
                certificates += _CERTIFICATE.findall(file.read_bytes())
    return list(dict.fromkeys(certificates))
