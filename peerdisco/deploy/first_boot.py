"""Starts the node that `deploy/cloud-init/node.yaml` has installed on this machine.

That file runs this module as root, with the arguments `EXTRAS LIBRARIES [NODE OPTION...]` and an
optional join token on standard input. Users keep copies of the file, so the arguments must stay
compatible. The result is the same as that of `peerdisco deploy`, which can therefore upgrade and
remove the node.
"""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec

from peerdisco.deploy.agent import HostAgent, StepFailed
from peerdisco.deploy.build import package_name
from peerdisco.deploy.target import NodeSetup, complete_setup, split_option
from peerdisco.errors import PeerdiscoError


def start_node(extras: str, libraries: str, *options: str) -> None:
    """Run this interpreter's build as the system service, and wait until the node is ready."""
    join = sys.stdin.read().strip()
    agent = HostAgent()
    facts = agent.choose("system", "")
    facts |= agent.survey("system", facts["root"])
    wanted = NodeSetup(
        build=Path(sys.prefix).name,
        options=tuple(split_option(split_option(options, "--secret-file")[1], "--seeds")[1]),
        command=options,
        python=str(Path(sys.base_prefix, "bin/python3")),
        extras=tuple(sorted(extras.replace(",", " ").split())),
        packages=tuple(sorted(libraries.split(), key=package_name)),
    )
    setup = complete_setup(wanted, facts, joins=bool(join), has_variables=False)
    agent.finish(setup.build)
    agent.start(msgspec.to_builtins(setup), facts["address"], join, key="", variables=None)


if __name__ == "__main__":
    try:
        start_node(*sys.argv[1:])
    except (StepFailed, PeerdiscoError, OSError) as error:
        sys.exit(f"peerdisco: {error}")
