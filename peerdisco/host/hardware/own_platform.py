"""Describes this machine's platform. Nodes announce it, so that clients can choose wheels."""

import os
import platform
import sys
import sysconfig
from contextlib import suppress


def own_platform() -> str:
    """Describe this machine's system, CPU and C library, as in `linux x86_64 glibc 2.36`.

    On macOS, the string looks like `darwin arm64 macos 14.2`.
    """
    return f"{sys.platform} {platform.machine()} {_describe_libc()}".strip()


def _describe_libc() -> str:
    if sys.platform == "darwin":
        return f"macos {platform.mac_ver()[0]}"
    with suppress(OSError, ValueError):
        if version := os.confstr("CS_GNU_LIBC_VERSION"):
            return ".".join(version.split(".")[:2])
    return "musl" if "musl" in (sysconfig.get_config_var("HOST_GNU_TYPE") or "") else ""
