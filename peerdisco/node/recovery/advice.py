"""The instructions for the operator of a node that can no longer use its data directory."""

from __future__ import annotations

import shlex
from pathlib import Path

from peerdisco.errors import LostDirectory, OutdatedDirectory


def advise_rejoining(
    error: Exception, root: Path, name: str, *, join_file: str | None, has_secret_file: bool
) -> str:
    """Return the error's message, followed by the steps that replace the node with a new node.

    The last steps depend on the options with which the node has joined, because a service always
    starts with the same options.
    """
    directory = shlex.quote(str(root))
    steps = []
    if root.exists():
        aside = root.with_name(f"{root.name}.old")
        while aside.exists():
            aside = aside.with_name(f"{aside.name}.old")
        steps.append(
            "Move the data directory aside, and keep it until `peerdisco status` is healthy:\n"
            f"       mv {directory} {shlex.quote(str(aside))}"
        )
    steps.append(
        "On another node's machine, remove the old node:\n"
        f"       peerdisco recover {shlex.quote(name)}"
    )
    steps += _list_joining_steps(join_file, has_secret_file=has_secret_file)
    lines = [f"{error}."]
    if isinstance(error, LostDirectory):
        lines.append(
            f"If you still have the node's current directory, put it back at {root} in place of "
            "anything that is there now, and start the node."
        )
    lines.append("To rejoin the cluster as a new node:")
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
