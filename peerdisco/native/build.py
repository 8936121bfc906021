"""The Hatchling build hook that compiles peerdisco's native extension module.

It runs when peerdisco is installed, or when its wheel is built. `peerdisco deploy` also runs this
module as a program, on a host that cannot use the extension that it has received.

Without a compiler or Python's headers the installation still succeeds: a file says why, and
the loops run in Python.
"""

import os
import re
import shlex
import subprocess
import sys
import sysconfig
from contextlib import suppress
from pathlib import Path
from shutil import which
from typing import Any
from zlib import crc32

try:
    from hatchling.builders.hooks.plugin.interface import BuildHookInterface
except ImportError:  # a deployed host only needs `compile_loops`
    BuildHookInterface = object  # type: ignore[assignment, misc]

FOLDER = "peerdisco/native"
LIBRARY = "loops.abi3.so"
REASON = "missing.txt"
FLAGS = (
    "-O2",
    "-fPIC",
    "-fno-plt",  # cheaper calls: the stable ABI needs one for each item of a list
    "-fvisibility=hidden",
    "-Wall",
    "-Wextra",
    "-Wno-missing-field-initializers",
)
REMEDY = "Install a C compiler and Python's headers, then install peerdisco again."
LINKED = {"darwin": ("-bundle", "-undefined", "dynamic_lookup")}


class NativeBuild(BuildHookInterface):  # type: ignore[type-arg]  # its own configuration is not used
    """Compiles the native extension module, and adds it to a wheel or a source checkout.

    If compilation fails, a file that states the reason is added instead.
    """

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        folder = Path(self.root, FOLDER)
        library = folder / LIBRARY
        reason = folder / REASON
        failure = compile_loops(folder, library)
        if failure:
            # Keep a module that another Python compiled in this checkout: it may work for all.
            with suppress(OSError):  # the source may be read-only
                reason.write_text(failure + "\n")
            self.app.display_warning(
                f"peerdisco is installed without its compiled module: {failure}"
            )
        else:
            reason.unlink(missing_ok=True)
            build_data["pure_python"] = False
            if version == "standard":
                build_data["tag"] = f"cp314-abi3-{platform_tag(library)}"
        build_data["artifacts"].append(f"{FOLDER}/{REASON if failure else LIBRARY}")


def compile_loops(folder: Path, library: Path, compiler: str = "") -> str:
    """Compile the native extension module with the command `compiler`.

    Returns the reason for a failure, or "" on success.
    """
    compiler = compiler or os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    command = shlex.split(compiler)
    if which(command[0]) is None:  # Python's own compiler may not be installed here
        command = ["cc"]
    # The checksum must match the one in __init__.py, which cannot be imported yet.
    checksum = crc32(b"".join(path.read_bytes() for path in sorted(folder.glob("*.[ch]"))))
    # Programs may be running with the old file, so it is replaced, not changed.
    fresh = library.with_suffix(f".{os.getpid()}")
    command += [*FLAGS, f"-DSOURCE={checksum}L"]
    command += [f"-I{sysconfig.get_path('include')}"]
    command += [*LINKED.get(sys.platform, ("-shared",)), "-o", str(fresh)]
    command += map(str, sorted(folder.glob("*.c")))
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 - a compiler
        if done.returncode == 0:
            fresh.replace(library)
            return ""
    except OSError as error:
        return f"cannot run the C compiler {command[0]!r}: {error.strerror}. {REMEDY}"
    errors = [line for line in done.stderr.splitlines() if "error" in line]
    return f"{' '.join([command[0], 'failed', *errors[:1]])}. {REMEDY}"


def platform_tag(library: Path) -> str:
    """Return the wheel tag of the oldest platform on which the compiled module runs."""
    platform = re.sub(r"[-.]", "_", sysconfig.get_platform())
    versions = re.findall(rb"GLIBC_2\.(\d+)", library.read_bytes())
    if not (versions and platform.startswith("linux_")):
        return platform
    # The module links only to glibc, so its newest symbol version is the oldest that works.
    return platform.replace("linux", f"manylinux_2_{max(17, *map(int, versions))}", 1)


if __name__ == "__main__":
    here = Path(__file__).parent
    if problem := compile_loops(here, here / LIBRARY):
        (here / REASON).write_text(problem + "\n")
        sys.stdout.write(problem)
    else:
        (here / REASON).unlink(missing_ok=True)
