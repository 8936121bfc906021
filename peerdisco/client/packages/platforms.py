"""Converts the platforms that nodes announce to uv options and PEP 508 markers."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from peerdisco.client.errors import BadJob
from peerdisco.host.hardware.own_platform import own_platform

MANYLINUX = (17, 28, *range(31, 41))
"""The versions of glibc 2 for which uv can resolve."""

_PLATFORM = re.compile(r"(\w+) (\w+) ?([a-z]*) ?([\d.]*)")


class Platform(NamedTuple):
    """An operating system, its processor architecture, and its C library or its release."""

    system: str
    machine: str
    library: str
    version: tuple[int, ...]

    def __str__(self) -> str:
        return " ".join(filter(None, (*self[:3], ".".join(map(str, self.version)))))

    @property
    def marker(self) -> str:
        """A PEP 508 marker for this platform, which does not distinguish C libraries."""
        return f"sys_platform == '{self.system}' and platform_machine == '{self.machine}'"

    @property
    def options(self) -> list[str] | None:
        """The options that make uv resolve for this platform, or None if uv cannot."""
        machine = {"arm64": "aarch64"}.get(self.machine, self.machine)
        fitting = [minor for minor in MANYLINUX if (2, minor) <= self.version]
        if machine in ("x86_64", "aarch64"):
            if self.system == "darwin":
                return ["--python-platform", f"{machine}-apple-darwin"]
            if self.library == "musl":
                return ["--python-platform", f"{machine}-unknown-linux-musl"]
            if self.library == "glibc" and fitting:
                return ["--python-platform", f"{machine}-manylinux_2_{fitting[-1]}"]
        return [] if str(self) == own_platform() else None

    @property
    def variables(self) -> dict[str, str]:
        version = ".".join(map(str, (*self.version, 0)[:2]))
        is_known = self.system == "darwin" and self.version
        return {"MACOSX_DEPLOYMENT_TARGET": version} if is_known else {}


def parse_platform(announced: str) -> Platform | None:
    """Parse the platform that a node announces; return None if the text is invalid."""
    if (match := _PLATFORM.fullmatch(announced)) is None:
        return None
    version = tuple(int(part) for part in match[4].split(".") if part)
    return Platform(match[1], match[2], match[3], version)


def platforms_to_serve(announced: Iterable[str]) -> list[Platform]:
    """Choose the platforms for which to resolve packages, given those of the nodes.

    Only the oldest platform of each kind is chosen, because its wheels also run on newer ones.
    Raises BadJob if uv supports none of the platforms.
    """
    oldest: dict[tuple[object, ...], Platform] = {}
    for platform in filter(None, map(parse_platform, announced)):
        if platform.options is not None:  # nodes of other platforms check the lock themselves
            oldest[platform[:3]] = min(platform, oldest.get(platform[:3], platform))
    if not oldest:
        raise BadJob(
            f"uv cannot resolve packages for the nodes ({', '.join(announced)}) on this machine. "
            "Submit the job from a machine with the same platform"
        )
    return sorted(oldest.values())
