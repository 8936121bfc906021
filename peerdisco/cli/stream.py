"""`peerdisco job stream`: jobs of shell commands."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import click

from peerdisco.cli.output import client_command
from peerdisco.spec.option_checks import number_or_auto, packages_flag, wheels_flag

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster


@click.command()
@click.argument("inputs", nargs=-1, required=True, metavar="INPUT...")
@click.option(
    "--map", "mapping", metavar="COMMAND", help="Command that reads the lines of the input."
)
@click.option(
    "--reduce",
    "reducing",
    metavar="COMMAND",
    help="Command that reads the output of the map, sorted by key.",
)
@click.option(
    "--ok-exit",
    metavar="CODES",
    default="0",
    show_default=True,
    help="Exit codes that mean success, such as 0,1 for grep.",
)
@click.option(
    "--file",
    "files",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False),
    help="File to copy into the working directory of the commands; repeatable.",
)
@click.option(
    "--encoding",
    help="Encoding of the input; `bytes` passes it on unchanged.  [default: UTF-8, or from the "
    "byte order mark]",
)
@click.option("-n", "--name", default="stream", help="Prefix of the job's name.")
@click.option(
    "--partitions",
    type=number_or_auto,
    metavar="N|auto",
    default="1",
    show_default=True,
    help="Number of reduce tasks, or auto.",
)
@click.option(
    "--output",
    "target",
    metavar="URL",
    help="The tag (tag://name) or directory to write the results to.",
)
@click.option(
    "--mode", metavar="replace|append", help="Replace the rows in the output, or append to them."
)
@click.option(
    "--output-format",
    metavar="FORMAT",
    help="text, csv, jsonl or parquet.  [default: by extension]",
)
@click.option("--resume", metavar="JOB", help="Reuse the finished tasks of a failed job.")
@click.option(
    "--packages",
    type=packages_flag,
    metavar="REQUIREMENT,...|FILE",
    help="Python packages that provide programs for the commands, as requirements or a "
    "requirements file.",
)
@click.option(
    "--wheels",
    type=wheels_flag,
    metavar="true|false|FOLDER",
    help="Send the wheels of the packages, from an index or a folder.",
)
@click.option("--detach", is_flag=True, help="Print the job's name instead of its results.")
@client_command
def stream(
    inputs: tuple[str, ...],
    mapping: str | None,
    reducing: str | None,
    ok_exit: str,
    files: tuple[str, ...],
    encoding: str | None,
    name: str,
    partitions: int | Literal["auto"],
    target: str | None,
    mode: str | None,
    output_format: str | None,
    resume: str | None,
    packages: str | list[str] | None,
    wheels: bool | str | None,
    detach: bool,
    cluster: Cluster,
    output: Printer,
) -> None:
    """Run shell commands over lines, and print what they write.

    The part of a line before the first tab is its key. Lines with equal keys reach the same reduce
    task, one after the other.

    peerdisco job stream --map 'grep -o "[a-z]*"' --reduce 'uniq -c' logs
    """
    from peerdisco.client.job import Job
    from peerdisco.functions.commands import Command

    if not (mapping or reducing):
        raise click.UsageError("nothing to run: add --map COMMAND, --reduce COMMAND or both")
    codes = _codes(ok_exit)
    commands: dict[str, Any] = {
        key: Command(line, codes) for key, line in (("map", mapping), ("reduce", reducing)) if line
    }
    written = {"output": target, "mode": mode, "output_format": output_format}
    commands |= {key: value for key, value in written.items() if value is not None}
    job = Job(name, cluster).run(
        input=list(inputs),
        partitions=partitions,
        encoding=encoding,
        required_files=contents(files),
        resume=resume,
        packages=packages,
        wheels=wheels,
        **commands,
    )
    output.results(job, detach=detach)


def contents(files: Sequence[str]) -> dict[str, bytes]:
    """Read the `--file` arguments, and return their contents keyed by base name."""
    by_name: dict[str, bytes] = {}
    for file in map(Path, files):
        content = file.read_bytes()
        if by_name.setdefault(file.name, content) != content:
            raise click.UsageError(f"two --file arguments are called {file.name}: rename one")
    return by_name


def _codes(text: str) -> tuple[int, ...]:
    try:
        return tuple(map(int, text.split(",")))
    except ValueError:
        raise click.UsageError(f"invalid --ok-exit {text!r}: use numbers, as in 0,1") from None
