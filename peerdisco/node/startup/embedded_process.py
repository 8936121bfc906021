"""The process of an embedded node, which its program starts and which ends with that program.

    python -m peerdisco.node.startup.embedded_process CONTROL PROGRAM PEER

CONTROL is the descriptor of the socket of `host/program_link.py`, PROGRAM is the program's process
ID, and PEER is the value of `peer` that has selected the node. Next: `embedded.py`.
"""

import asyncio
import gc
import os
import signal
import socket
import sys
import threading

from peerdisco.host.processes.forked_parent import ForkedParent
from peerdisco.host.program_directory import ProgramDirectory
from peerdisco.host.program_link import ProgramLink


def main(descriptor: str, process: str, peer: str) -> None:
    """Run the node until its program ends, and exit."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # The program may have ignored it.
    parent = ForkedParent()
    control = socket.socket(fileno=int(descriptor))
    control.set_inheritable(False)
    program = ProgramLink(control, int(process))
    directory = ProgramDirectory()
    threading.Thread(target=program.exit_with, args=(directory,), daemon=True).start()
    # The daemon's modules are imported after the fork, so that the workers do not inherit them.
    gc.disable()
    from peerdisco.node.startup.embedded import Embedded

    gc.freeze()
    gc.enable()

    async def serve() -> None:
        asyncio.get_running_loop().add_reader(control, program.receive)
        await Embedded(program, peer, directory, parent).serve()

    try:
        asyncio.run(serve())
    except Exception as error:
        program.tell(str(error) or repr(error))
    directory.remove()
    os._exit(0)  # Python's own finalization would take longer than a small job.


if __name__ == "__main__":
    main(*sys.argv[1:])
