"""`peerdisco demo`: one job on three nodes, one of which is killed; see `peerdisco.demo`."""

import sys
from pathlib import Path

import click

from peerdisco.cli.output import Printer, warnings_printed
from peerdisco.cli.signals import exit_on_signals


@click.command()
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--keep", is_flag=True, help="Leave the cluster running until Ctrl-C.")
@click.option("--json", "as_json", is_flag=True, help="Print figures as JSON.")
def demo(files: tuple[Path, ...], keep: bool, as_json: bool) -> None:
    """Count words on three nodes, kill the node that coordinates the job, and check every count.

    The job reads FILES. By default, it reads the source code of this Python installation.
    """
    from peerdisco.demo import run_demo

    with exit_on_signals(), warnings_printed():
        report = run_demo(list(files), lambda line: click.echo(line, err=as_json), keep=keep)
    Printer(json=as_json).value(report)
    if not report.exact:
        sys.exit(1)
