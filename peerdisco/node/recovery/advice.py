"""The instructions for the operator of a node that can no longer use its data directory."""

import itertools
import shlex
from pathlib import Path

from peerdisco.errors import (
    LostDirectory,
    OtherDirectory,
    OutdatedDirectory,
    StoreFailed,
    UnwritableDirectory,
)

ASIDE = "previous-node"
"""A data directory counts as empty if it contains only folders whose names start with this."""
MOUNTS = Path("/proc/self/mounts")


def advise_rejoining(
    error: Exception, root: Path, name: str, *, join_file: str | None, has_secret_file: bool
) -> str:
    """Return the error's message, followed by the steps that replace the node with a new node.

    The last steps depend on the options with which the node has joined, because a service always
    starts with the same options. `name` is the node's name or ID.
    """
    directory = shlex.quote(str(root))
    removal = f"peerdisco recover {shlex.quote(name)}"
    lines = [f"{str(error).rstrip('.')}."]
    steps = []
    if isinstance(error, OtherDirectory):
        lines.append(
            "If the node's disk was mounted late, just start the node again, and then remove the "
            f"node that ran without the disk:\n       {removal}"
        )
    if isinstance(error, LostDirectory):
        lines.append(
            f"If you still have the node's current directory, put it back at {root} in place of "
            "anything that is there now, and start the node."
        )
    if isinstance(error, StoreFailed | UnwritableDirectory):
        lines.append("If you must replace the disk, the node has to rejoin as a new node:")
        steps.append(
            f"Mount the new disk so that it holds {root}, and keep the old disk until `peerdisco "
            "status` is healthy. Do not start the node yet."
        )
    else:
        lines.append("To rejoin the cluster as a new node:")
        if root.exists():
            steps.append(_advise_moving_aside(root))
    steps.append(f"On another node's machine, remove the old node:\n       {removal}")
    steps += _list_joining_steps(join_file, has_secret_file=has_secret_file)
    lines += (f"  {number}. {step}" for number, step in enumerate(steps, 1))
    lines.append(
        "If the cluster has no other node, start with an empty directory and without --join or "
        "--join-file, and load a backup with `peerdisco restore`."
    )
    if isinstance(error, OutdatedDirectory):
        lines.append(
            "Only if no better copy of the data exists, you can accept the loss instead: "
            f"peerdisco recover --accept-outdated {directory}"
        )
    return "\n".join(lines)


def _advise_moving_aside(root: Path) -> str:
    """Return the step that renames a data directory, or that empties it if it must stay."""
    if not (root.is_symlink() or _is_mount_point(root)):
        renamed = root.with_name(f"{root.name}.old")
        while renamed.exists():
            renamed = renamed.with_name(f"{renamed.name}.old")
        return (
            "Move the data directory aside, and keep it until `peerdisco status` is healthy:\n"
            f"       mv {shlex.quote(str(root))} {shlex.quote(str(renamed))}"
        )
    names = itertools.chain([ASIDE], (f"{ASIDE}-{number}" for number in itertools.count(2)))
    aside = shlex.quote(next(str(root / name) for name in names if not (root / name).exists()))
    return (
        "Move the old data aside, and delete it once `peerdisco status` is healthy:\n"
        f"       mkdir {aside}\n"
        f"       find {shlex.quote(f'{root}/')} -mindepth 1 -maxdepth 1 ! -name '{ASIDE}*' "
        f"! -name lost+found -exec mv {{}} {aside} ';'"
    )


def _is_mount_point(folder: Path) -> bool:
    """Return True for any mount point. `Path.is_mount` misses bind mounts within a file system."""
    try:
        mounts = MOUNTS.read_text(errors="surrogateescape").splitlines()
    except OSError:
        return folder.is_mount()
    escaped = str(folder.resolve()).replace(" ", r"\040")
    return folder.is_mount() or any(line.split(" ")[1] == escaped for line in mounts)


def _list_joining_steps(join_file: str | None, *, has_secret_file: bool) -> list[str]:
    start = "Start this node with its usual options, as with `systemctl start peerdisco`."
    if has_secret_file:
        return [start]
    if join_file and join_file != "-":
        return [
            "On that machine, create a join token:\n       peerdisco token join",
            f"On this machine, replace the contents of {join_file} with the printed line.",
            start,
        ]
    start = (
        "Start this node with its usual options and the new token in --join. For a service, write "
        "the token into a file, and add --join-file as in deploy/systemd/joining-node.service. "
        "Without a token, the node would create a separate cluster."
    )
    return ["On that machine, create a join token:\n       peerdisco token join", start]
