"""Runs uv, git and downloads for a package request, without leaking the request's credentials."""

import base64
import netrc
import os
import re
import shutil
import ssl
import subprocess
import sys
import tomllib
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from urllib.parse import unquote, urlsplit

from peerdisco.client.errors import BadJob
from peerdisco.client.packages import cache
from peerdisco.client.packages.requests import Request, expand_variables, variables_in
from peerdisco.host import uv
from peerdisco_common.web import open_web

RUN_TIMEOUT_S = 3600.0
"""The timeout of one run of uv or git, which allows for slow builds."""
SILENCE_S = 60.0
"""The idle timeout of a download."""
DOWNLOAD_TRIES = 3
REASON_LINES_MAX = 25
SECRET_CHARACTERS_MIN = 6
"""The minimum length of a secret to redact everywhere. Shorter ones are redacted only in URLs."""

_LOGIN = re.compile(r"\b(https?://)([^/\s'\"]+)@([^/\s'\",]+)")
_TRUSTED_HOST = re.compile(r"^[^#\n]*--trusted-host[\s=]+(\S+)", re.MULTILINE)
_DEFAULT_INDEX = re.compile(r"^\s*(-i|--index-url|index-url\s*=|default\s*=\s*true)", re.MULTILINE)


class ToolError(Exception):
    """An external program or a download failed. The message does not contain credentials."""


class Tools:
    """Runs uv and git, and downloads files from indexes. Raises BadJob if uv is not installed.

    Attributes:
        settings: The paths of the files that may configure uv or pip, and of their constraints.
    """

    def __init__(self, request: Request, scratch: Path) -> None:
        if (program := uv.find_uv()) is None:
            raise BadJob(uv.MISSING)
        self._uv = program
        self.warnings: list[str] = []
        self._uv_settings = uv.Settings(scratch)
        self._uv_settings.trust(_TRUSTED_HOST.findall(expand_variables(request.text)))
        self._variables = self._uv_settings.variables
        self._variables["UV_NO_WRAP"] = "1"  # a URL must stay on one line, to lose its credentials
        if isinstance(request.wheels, str):
            only = ["--no-config", "--no-index", "--find-links", request.wheels]
            self._uv_settings.replace_indexes(only)
        elif _DEFAULT_INDEX.search(request.text):
            self._uv_settings.drop_main_index()
        self.settings = [*map(str, _project_files()), *map(str, uv.uv_files()), *uv.pip_files()]
        for name in ("UV_CONSTRAINT", "UV_OVERRIDE"):
            named = self._variables.get(name, "").split()
            paths = (unquote(url.removeprefix("file://")) for url in named)
            self.settings += filter(os.path.isfile, paths)
        self._texts = [expand_variables(request.text), *map(_text_of, self.settings)]
        self._texts += [value for name, value in self._variables.items() if name.startswith("UV_")]
        self._logins = dict(self._all_logins())
        passwords = [login.partition(":")[2] or login for login in self._logins.values()]
        secrets = {*passwords, *map(unquote, passwords), *variables_in(request.text)}
        self._secrets = [secret for secret in secrets if len(secret) >= SECRET_CHARACTERS_MIN]

    def uv(self, *words: str | Path, stdin: str = "", variables: Mapping[str, str] = {}) -> str:
        """Run a command of uv and return its output. Raises ToolError."""
        common = ("--python", sys.executable, "--no-python-downloads", "--color", "never")
        while True:  # each round drops one unreachable index
            try:
                command = [self._uv, *words, *common, *self._uv_settings.options]
                return self._run(command, stdin, variables)
            except ToolError as error:
                if not (site := self._uv_settings.skip_unreachable(str(error))):
                    raise
                self.warnings.append(
                    f"the job's packages were chosen without {site}, which could not be reached. "
                    f"To choose them again, delete {cache.folder()}. uv said:\n{error}"
                )

    def clone(self, url: str, commit: str, folder: Path) -> None:
        """Check out a commit of a repository. Raises ToolError."""
        variables = {"GIT_TERMINAL_PROMPT": "0"}
        if login := self._authorization(url):
            key = f"http.{_site(url)}/.extraHeader"
            variables |= {"GIT_CONFIG_COUNT": "1", "GIT_CONFIG_KEY_0": key}
            variables["GIT_CONFIG_VALUE_0"] = f"Authorization: {login}"
        source = _LOGIN.sub(r"\1\3", url)
        self._run(["git", "clone", "-q", "--no-checkout", "--", source, folder], "", variables)
        for words in (
            ("fetch", "-q", "origin", commit),  # the commit may be on no branch
            ("checkout", "-q", "--detach", commit),
            ("submodule", "update", "-q", "--init", "--recursive"),
        ):
            self._run(["git", "-C", folder, *words], "", variables)

    def download(self, url: str, target: Path) -> None:
        """Download a file from an index. Raises ToolError."""
        request = urllib.request.Request(_LOGIN.sub(r"\1\3", url))  # noqa: S310 - as uv has found it
        if login := self._authorization(url):
            request.add_unredirected_header("Authorization", login)
        proxies = {name: self._variables.get(f"{name}_proxy", "") for name in ("http", "https")}
        exempt = self._variables.get("no_proxy", "").replace(",", " ").split()  # as uv reads it
        proxies["no"] = "*" if "*" in exempt else ",".join(exempt)
        for _ in range(DOWNLOAD_TRIES):
            try:
                source = open_web(request, SILENCE_S, proxies, self._tls_context)
                with source, target.open("wb") as file:
                    shutil.copyfileobj(source, file)
                return
            except (OSError, ValueError, HTTPException) as error:
                reason = str(error)
                getattr(error, "close", str)()
        raise ToolError(self.redact(f"cannot download {url}: {reason}"))

    def redact(self, text: str) -> str:
        """Return a string with all known credentials removed."""
        text = uv.without_credentials(text)
        for secret in sorted(self._secrets, key=len, reverse=True):
            text = text.replace(secret, "****")
        return text

    def _tls_context(self, url: str) -> ssl.SSLContext:
        """Make a TLS context that trusts the same servers as uv, with uv's client certificate."""
        context = ssl.create_default_context(cafile=self._variables.get("SSL_CERT_FILE"))
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python is stricter than pip and uv
        if certificate := self._variables.get("SSL_CLIENT_CERT"):
            context.load_cert_chain(certificate)
        parts = urlsplit(url)
        trusted = self._variables.get("UV_INSECURE_HOST", "").split()
        names = {parts.hostname, f"{parts.hostname}:{parts.port or 443}"}
        if names & {host.lower().rpartition("://")[2] for host in trusted}:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context

    def _run(self, words: list[str | Path], stdin: str, variables: Mapping[str, str]) -> str:
        try:
            process = subprocess.run(  # noqa: S603 - no shell
                words,
                input=stdin,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                env={**self._variables, **variables},
                timeout=RUN_TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise ToolError(f"{words[0]} has not ended within {RUN_TIMEOUT_S:.0f} s") from None
        except OSError as error:
            raise ToolError(f"cannot run {words[0]}: {error.strerror}") from None
        if process.returncode:
            lines = self.redact(process.stderr).strip().splitlines()[-REASON_LINES_MAX:]
            raise ToolError("\n".join(f"  {line}" for line in lines))
        return process.stdout

    def _authorization(self, url: str) -> str:
        """Return the Authorization header for a URL; '' if this machine has no login for it."""
        in_url = _LOGIN.match(url)
        user, _, password = (in_url[2] if in_url else self._logins.get(_site(url), "")).partition(
            ":"
        )
        user = unquote(user)
        password = unquote(password)
        if not password:
            with suppress(OSError, netrc.NetrcParseError):
                hosts = netrc.netrc(self._variables.get("NETRC"))
                if known := hosts.authenticators(urlsplit(url).hostname or ""):
                    user, _, password = known
        if user and not password and self._variables.get("UV_KEYRING_PROVIDER") == "subprocess":
            with suppress(ToolError):
                host = urlsplit(url).netloc.rpartition("@")[2]
                password = self._run(["keyring", "get", host, user], "", {}).rstrip("\n")
        pair = base64.b64encode(f"{user}:{password}".encode()).decode()
        return f"Basic {pair}" if user or password else ""

    def _all_logins(self) -> Iterator[tuple[str, str]]:
        """Yield the credentials for package indexes, as pairs of a site and `user:password`.

        They come from URLs, and from the environment variables of named indexes.
        """
        for text in self._texts:
            for scheme, login, host in _LOGIN.findall(text):
                yield scheme + host.lower(), login
            for name, url in _named_indexes(text):
                prefix = f"UV_INDEX_{re.sub('[^A-Z0-9]', '_', name.upper())}_"
                login = [os.environ.get(prefix + part, "") for part in ("USERNAME", "PASSWORD")]
                if any(login):
                    yield _site(url), ":".join(value.replace("%", "%25") for value in login)


def _named_indexes(text: str) -> Iterator[tuple[str, str]]:
    yield from re.findall(r"(?:^|\s)([\w.-]+)=(https?://\S+)", text)
    with suppress(tomllib.TOMLDecodeError, AttributeError, TypeError):
        table = tomllib.loads(text)
        for index in table.get("tool", {}).get("uv", table).get("index", ()):
            yield index.get("name", ""), index.get("url", "")


def _site(url: str) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2].lower()}"


def _project_files() -> Iterator[Path]:
    """Yield the project files that uv looks for, from the working directory upwards."""
    for folder in (Path.cwd(), *Path.cwd().parents):
        existing = [
            file for file in (folder / "uv.toml", folder / "pyproject.toml") if file.is_file()
        ]
        yield from existing or ([folder / "uv.toml"] if folder == Path.cwd() else [])


def _text_of(file: str) -> str:
    with suppress(OSError):
        return Path(file).read_text(errors="replace")
    return ""
