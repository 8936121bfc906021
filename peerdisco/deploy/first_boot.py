"""Starts the node that `deploy/cloud-init/node.yaml` has installed on this machine.

That file runs this module as root, with the arguments `EXTRAS LIBRARIES [NODE OPTION...]`. Standard
input contains a join token, the word `later`, or nothing if the options name seeds. Users keep
copies of the file, so the arguments must stay compatible. The result is the same as that of
`peerdisco deploy`, which can therefore upgrade and remove the node.
"""

import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from peerdisco.deploy.agent import START_TIMEOUT_S, HostAgent, StepFailed
from peerdisco.deploy.build import package_name
from peerdisco.deploy.target import NodeSetup, complete_setup, split_option
from peerdisco.errors import PeerdiscoError
from peerdisco.jobpack import PYTHON
from peerdisco.node.joining.identity import SECRET_PATH

LATER = "later"
WAIT_S = 24 * 3600.0
"""How long a node waits for its seeds, which may have to check large volumes before they start."""


def start_node(extras: str, libraries: str, *options: str) -> None:
    """Run this interpreter's build as the system service, and wait until the node is ready."""
    join = sys.stdin.read().strip()
    agent = HostAgent()
    python = str(Path(sys.base_prefix, f"bin/python{PYTHON}"))
    facts = agent.choose("system", "", python, PYTHON, [])
    facts |= agent.survey("system", facts["root"], python)
    wanted = NodeSetup(
        build=Path(sys.prefix).name,
        options=tuple(split_option(split_option(options, "--secret-file")[1], "--seeds")[1]),
        command=options,
        python=python,
        extras=tuple(sorted(extras.replace(",", " ").split())),
        packages=tuple(sorted(libraries.split(), key=package_name)),
    )
    # A volume may bring its node along. Any other node must never start without an invitation,
    # because a rebuilt machine would then create a second cluster.
    if join == LATER and Path(facts["data"], SECRET_PATH).exists():
        join = ""
    setup = msgspec.to_builtins(
        complete_setup(wanted, facts, joins=bool(join), has_variables=False)
    )
    agent.finish(wanted.build)
    if join == LATER:
        agent.postpone(setup)
        sys.stdout.write(
            "peerdisco: installed. To create or join a cluster, run `peerdisco deploy "
            "USER@ADDRESS` on your own machine.\n"
        )
    else:
        keep_trying(lambda: agent.start(setup, facts["address"], join, key="", variables=None))


def keep_trying(start: Callable[[], object], now: Callable[[], float] = time.monotonic) -> None:
    """Repeat a start that has timed out, for up to `WAIT_S`. Raise any other failure at once."""
    deadline = now() + WAIT_S
    while True:
        began = now()
        try:
            start()
        except StepFailed as error:
            if now() - began < START_TIMEOUT_S or now() > deadline:
                raise
            sys.stderr.write(f"peerdisco: {error}\nTrying again, as the seeds may be starting.\n")
        else:
            return


if __name__ == "__main__":
    try:
        start_node(*sys.argv[1:])
    except (StepFailed, PeerdiscoError, OSError) as error:
        sys.exit(f"peerdisco: {error}")
