"""The command `peerdisco`.

`peerdisco` alone starts a node; all subcommands use a cluster through `peerdisco.client`.
The commands are listed in `start.py`; each is imported when it is used, so that `peerdisco version`
starts quickly. Start reading there.
"""


def main() -> None:
    """Run the command line and exit."""
    from peerdisco.host.streams import drop_unwritten_errors, open_standard_streams, use_utf8_pipes

    open_standard_streams()  # before anything else is opened
    use_utf8_pipes()
    from peerdisco.host.command_line import hide_secrets

    hide_secrets()  # before anything that takes long to import
    from peerdisco_common.terminal import guard_terminal

    guard_terminal()
    from peerdisco.cli.start import peerdisco

    try:
        # On Windows, click would expand `*` and `%NAME%` in all arguments, including queries.
        peerdisco(prog_name="peerdisco", windows_expand_args=False)
    finally:
        drop_unwritten_errors()
