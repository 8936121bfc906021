"""The platform of this machine, as a node announces it: what decides which wheels run here."""

from __future__ import annotations

import os
import platform
import sys
import sysconfig
from contextlib import suppress


def own_platform() -> str:
    """The platform as text, such as `linux x86_64 glibc 2.36` or `darwin arm64 macos 14.2`."""
    return f"{sys.platform} {platform.machine()} {_library()}".strip()


def _library() -> str:
    if sys.platform == "darwin":
        return f"macos {platform.mac_ver()[0]}"
    with suppress(OSError, ValueError):
        if version := os.confstr("CS_GNU_LIBC_VERSION"):
            return ".".join(version.split(".")[:2])
    return "musl" if "musl" in (sysconfig.get_config_var("HOST_GNU_TYPE") or "") else ""
