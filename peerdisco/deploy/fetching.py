"""Downloads libraries from this machine's package index for hosts that cannot download them.

uv unpacks the wheels locally, so the host needs no installer. pip is unsuitable because it resolves
dependencies for the Python that runs pip, not for the host's Python.
"""

import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path

from peerdisco.client.packages.platforms import parse_platform
from peerdisco.errors import PeerdiscoError
from peerdisco.host import uv
from peerdisco.host.environments.programs import redact

TIMEOUT_S = 1800.0
LINES_MAX = 8


class Fetcher:
    """Fetches libraries once per Python and platform. Thread-safe; raises PeerdiscoError.

    Args:
        folder: The folder for all downloads.
        tools: The requirements that bring uv, which pip fetches if this machine has none.
    """

    def __init__(self, folder: Path, tools: Sequence[str]) -> None:
        self._folder = folder
        self._tools = tools
        self._lock = threading.Lock()
        self._sites: dict[tuple[str, ...], Path] = {}

    def install(
        self, requirements: Sequence[str], pins: Sequence[str], python: str, platform: str
    ) -> Path:
        """Install requirements for a host's Python and platform; return the site-packages."""
        key = (python, platform, *requirements)
        with self._lock:
            if key not in self._sites:
                self._sites[key] = self._install(requirements, pins, python, platform)
            return self._sites[key]

    def _install(
        self, requirements: Sequence[str], pins: Sequence[str], python: str, platform: str
    ) -> Path:
        target = parse_platform(platform)
        if target is None or target.options is None:
            raise PeerdiscoError(
                f"uv cannot fetch wheels for {platform}: deploy from a machine with that platform"
            )
        prefix = Path(tempfile.mkdtemp(dir=self._folder))
        (prefix / "pins").write_text("\n".join(pins))
        (prefix / "excluded").write_text("peerdisco")
        settings = uv.Settings(prefix)
        command = [self._uv(), "pip", "install", "--quiet", "--no-python-downloads"]
        command += settings.options
        command += ["--python", sys.executable, "--python-version", python, *target.options]
        command += ["--prefix", str(prefix), "--constraints", str(prefix / "pins")]
        command += ["--excludes", str(prefix / "excluded"), "--color", "never", *requirements]
        # Keep uv from wrapping lines: credentials are redacted only from a URL on one line.
        _run("uv", command, {**settings.variables, **target.variables, "UV_NO_WRAP": "1"})
        return next(prefix.glob("lib/*/site-packages"))

    def _uv(self) -> str:
        if executable := uv.find_uv():
            return executable
        folder = self._folder / "tools"
        if not (folder / "bin/uv").exists():
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", str(folder)]
            _run(f"{uv.MISSING}. To fetch it, pip", [*pip, *self._tools], os.environ)
        return str(folder / "bin/uv")


def _run(name: str, command: Sequence[str], variables: Mapping[str, str]) -> None:
    try:
        process = subprocess.run(  # noqa: S603 - no shell
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            env=variables,
            timeout=TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise PeerdiscoError(f"{name} has not ended within {TIMEOUT_S:.0f} s") from None
    if process.returncode:
        lines = process.stderr.strip().splitlines()[-LINES_MAX:]
        raise PeerdiscoError("\n  ".join([f"{name} has failed:", *map(redact, lines)]))
