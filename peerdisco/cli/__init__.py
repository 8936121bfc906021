"""The command `peerdisco`.

`peerdisco` alone starts a node; all subcommands use a cluster through `peerdisco.client`.
The commands are listed in `start.py`; each is imported when it is used, so that `peerdisco version`
starts quickly. Start reading there.
"""

from __future__ import annotations


def main() -> None:
    """Run the command line and exit."""
    from peerdisco.host.streams import drop_unwritten_errors, open_standard_streams

    open_standard_streams()  # before anything else is opened
    from peerdisco.host.command_line import hide_secrets

    hide_secrets()  # before anything that takes long to import
    from peerdisco_common.terminal import guard_terminal

    guard_terminal()
    from peerdisco.cli.start import peerdisco

    try:
        peerdisco(prog_name="peerdisco")
    finally:
        drop_unwritten_errors()
