"""A click group whose commands are imported when they are used.

Commands of other packages are found by their entry points (group `peerdisco.commands`), so that
the simulator can add one without an import. A PeerdiscoError ends the command with its
message on standard error and its exit code; an OSError, with the system's message and exit code 1.
"""

from collections.abc import Mapping
from importlib import import_module
from typing import Any, override

import click

from peerdisco.errors import PeerdiscoError

LEADING = ("-M", "--master", "-t", "--token", "--peer")


class CommandError(click.ClickException):
    """A PeerdiscoError as an exception that click prints."""

    def __init__(self, error: PeerdiscoError) -> None:
        text = getattr(error, "_for_shell", error.__str__)()  # with flags in place of arguments
        super().__init__(text or type(error).__name__)
        self.__dict__["exit_code"] = error.exit_code  # click declares it as a class variable

    @classmethod
    def of(cls, error: PeerdiscoError | OSError) -> CommandError:
        """Wrap an error so that click prints it.

        For an OSError, the operating system's message is kept.
        """
        return cls(error if isinstance(error, PeerdiscoError) else PeerdiscoError(_describe(error)))

    def show(self, file: Any = None) -> None:
        click.echo(f"peerdisco: {self.format_message()}", file=file, err=file is None)


class Group(click.Group):
    """A command group that also accepts some options before the subcommand, as Disco does.

    These options are listed in LEADING.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the LEADING options from before the subcommand to after it."""
        rest = args
        while len(rest) > 2 and rest[0] in LEADING:
            rest = rest[2:]
        leading = args[: len(args) - len(rest)]
        command = self.get_command(ctx, rest[0]) if leading else None
        # Some commands take all words after their first argument verbatim, so options go first.
        is_verbatim = command and command.context_settings.get("allow_interspersed_args") is False
        place = 1 if is_verbatim else [*rest, "--"].index("--")
        return super().parse_args(ctx, [*rest[:place], *leading, *rest[place:]])


class LazyGroup(Group):
    """A group of commands given as `module:attribute` and a line of help.

    Args:
        lazy: Maps a name to the command's `module:attribute` and its line of help.
        aliases: Maps a name that help does not list to a group and a command in it.
        replaced: Maps the name of a command that does not exist to what to use instead.
    """

    def __init__(
        self,
        *args: Any,
        lazy: Mapping[str, tuple[str, str]],
        aliases: Mapping[str, str],
        replaced: Mapping[str, str],
        **settings: Any,
    ) -> None:
        super().__init__(*args, **settings)
        # click proposes one of these names for a mistyped one; none of these commands is ever run.
        self.commands = dict.fromkeys([*lazy, *aliases], click.Command(None))
        self._lazy = lazy
        self._aliases = aliases
        self._replaced = replaced

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the built-in commands in their order, followed by those from entry points."""
        return [*self._lazy, *sorted(set(self._plugins()) - set(self._lazy))]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in self._aliases:
            group, name = self._aliases[cmd_name].split()
            return self._group(ctx, group).get(name)
        if cmd_name in self._lazy:
            module, _, attribute = self._lazy[cmd_name][0].partition(":")
            command: click.Command = getattr(import_module(module), attribute)
            return command
        plugin = self._plugins().get(cmd_name)
        return plugin.load() if plugin is not None else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Look up a subcommand by its name.

        For an unknown name, the error suggests the command that replaced it, or the group that
        contains it.
        """
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError:
            name = args[0]
            suggestions = [
                f"{ctx.command_path} {group} {name}"
                for group in self._lazy
                if name in self._group(ctx, group)
            ]
            if instead := self._replaced.get(name) or "` or `".join(suggestions):
                ctx.fail(f"No such command {name!r}; use `{instead}`.")
            raise

    def _group(self, ctx: click.Context, name: str) -> Mapping[str, click.Command]:
        return getattr(self.get_command(ctx, name), "commands", {})

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands before the options, which most readers of `--help` do not need."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def summarize_commands(self) -> dict[str, str]:
        """Return each subcommand's line of help, without importing its module.

        A plugin's command is described by the first line of its package's docstring.
        """
        summaries = {name: text for name, (_, text) in self._lazy.items()}
        for name, point in sorted(self._plugins().items()):
            if name not in self._lazy:
                package = import_module(point.module.partition(".")[0])
                summaries[name] = (package.__doc__ or package.__name__).partition("\n")[0]
        return summaries

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command; convert errors into messages and exit codes."""
        try:
            return super().invoke(ctx)
        except PeerdiscoError as error:
            raise CommandError(error) from error
        except KeyboardInterrupt as interrupt:
            for note in getattr(interrupt, "__notes__", ()):
                click.echo(f"\n{note}", err=True)
            raise
        except BrokenPipeError:
            raise  # the reader closed our output; click handles that
        except OSError as error:
            raise CommandError.of(error) from error
        except UnicodeEncodeError as error:  # from an argument, or from text for the terminal
            reason = f"{error.object!a:.100} cannot be encoded in {error.encoding}"
            raise CommandError(PeerdiscoError(reason)) from error

    def _plugins(self) -> dict[str, Any]:
        from importlib.metadata import entry_points

        return {point.name: point for point in entry_points(group="peerdisco.commands")}


def _describe(error: OSError) -> str:
    reason = error.strerror or str(error) or type(error).__name__
    if reason.startswith("No usable temporary directory"):
        reason += "; set TMPDIR to one"
    return f"{error.filename}: {reason}" if error.filename is not None else reason
