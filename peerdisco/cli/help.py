"""Prints the short help of the `peerdisco` command. `--help-all` prints the complete help."""

from typing import override

import click

from peerdisco.cli.configuration import ConfiguredGroup

HEADINGS = {
    "Jobs": ("demo", "run", "map", "sql", "job", "schedule", "worker", "cache"),
    "Data": ("ddfs", "secret", "backup", "restore"),
    "Cluster": (
        "deploy", "status", "nodes", "layout", "recover", "token", "certificate", "webhook",
        "config",
    ),
}  # fmt: skip
OTHER_COMMANDS = "Testing and debugging"
"""The heading of all remaining commands, including those that other packages add."""
_SHOWS_ALL = "peerdisco.help_all"


class RootGroup(ConfiguredGroup):
    """A group that lists its commands under headings, and only its most common options."""

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if ctx.meta.get(_SHOWS_ALL):
            super().format_help(ctx, formatter)
            return
        self.format_usage(ctx, formatter)
        formatter.write_paragraph()
        formatter.write_text((self.help or "").partition("\n")[0])
        self.format_commands(ctx, formatter)
        options = {option.name: option.get_help_record(ctx) for option in self.params}
        records = filter(None, map(options.get, ("join", "data", "listen", "http", "slots")))
        rows = [(flags, text.partition(". ")[0].removesuffix(".") + ".") for flags, text in records]
        with formatter.section("Without a command, peerdisco starts a node. Common options"):
            formatter.write_dl(rows)
        formatter.write_paragraph()
        formatter.write_text("`peerdisco --help-all` shows all options, and shell completion.")

    @override
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        summaries = self.summarize_commands()
        width = max(map(len, summaries))
        listed = {name for names in HEADINGS.values() for name in names}
        others = tuple(name for name in summaries if name not in listed)
        for heading, names in (HEADINGS | {OTHER_COMMANDS: others}).items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in names])


def print_all_help(ctx: click.Context, _option: click.Parameter, is_given: bool) -> None:
    """Print the help with every option, and exit."""
    if is_given and not ctx.resilient_parsing:
        ctx.meta[_SHOWS_ALL] = True
        click.echo(ctx.get_help(), color=ctx.color)
        ctx.exit()
