"""Runs system tools, and reports their output when they fail."""

import shutil
import subprocess

TOOL_TIMEOUT_S = 30.0


class ToolFailed(OSError):
    """A system tool is missing, failed or hung; the message contains its output."""


def call(*command: str, text: str = "") -> str:
    """Run a command and return its standard output. Raises ToolFailed."""
    program = shutil.which(command[0], path=_PATH)
    if program is None:
        raise ToolFailed(f"{command[0]} is not installed")
    try:
        process = subprocess.run(  # noqa: S603 - the system's tools, with arguments of our own
            [program, *command[1:]],
            input=text,
            capture_output=True,
            text=True,
            timeout=TOOL_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise ToolFailed(f"{' '.join(command)} did not end in {TOOL_TIMEOUT_S:.0f} s") from None
    if process.returncode:
        words = (process.stderr or process.stdout).strip().splitlines()[:1]
        raise ToolFailed(f"{' '.join(command)}: {words[0] if words else process.returncode}")
    return process.stdout


_PATH = "/usr/sbin:/sbin:/usr/local/sbin:/usr/bin:/bin:/usr/local/bin"
