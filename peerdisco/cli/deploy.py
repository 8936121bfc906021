"""The command `peerdisco deploy`: its options, questions and output. See `peerdisco/deploy/`."""

import re
import shlex
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from peerdisco.cli.output import Printer, peer_command
from peerdisco.errors import PeerdiscoError
from peerdisco.host.configuration import user_file
from peerdisco.security.host_names import Host, parse_host, parse_patterns
from peerdisco_common.rest.deployments import DeployState, DeployStep
from peerdisco_common.terminal import escape_text
from peerdisco_common.units import duration

if TYPE_CHECKING:
    from peerdisco.deploy.rollout import Rollout
    from peerdisco.deploy.ssh import HostKey
    from peerdisco.deploy.target import TargetHost

HOSTS_MAX = 200
"""Each host keeps a connection, with three file descriptors, until the deployment ends."""
OWN_OPTIONS = ("--join", "--join-file", "--secret-file", "--deploy-key", "--deploy-hosts")
FOR_ONE_HOST = ("--name", "--advertise")
FILE = click.Path(exists=True, dir_okay=False, resolve_path=True)
PACKAGE = re.compile(r"[^\W_][\w.-]*(\[[\w.,-]+\])?([<>=!~]=?[\w.*+!,<>=~-]+)?", re.ASCII)
ARCHIVES = (".whl", ".zip", ".tar.gz")


@click.command()
@click.argument("words", nargs=-1, required=True, metavar="HOST... [-- NODE OPTIONS]")
@click.option("--upgrade", is_flag=True, help="Restart the nodes with this build, one at a time.")
@click.option("--remove", is_flag=True, help="Drain the nodes, then delete them and their data.")
@click.option(
    "--force", is_flag=True, help="With --remove, skip draining and leave the data on the hosts."
)
@click.option(
    "--service",
    type=click.Choice(["auto", "system", "user", "process"]),
    default="auto",
    help="Run the nodes as a systemd system service, a systemd user service, or a background "
    "process.  [default: the first of these that the host supports]",
)
@click.option(
    "--python",
    default="",
    metavar="PATH",
    help="The Python interpreter to use on the hosts.  [default: the previous choice, or detected]",
)
@click.option(
    "--python-archive",
    type=FILE,
    help="A tar file of your Python version, for hosts that have no suitable Python.  [default: "
    "those hosts download Python with uv]",
)
@click.option(
    "--directory",
    default="",
    metavar="DIRECTORY",
    help="The directory for programs and data on the hosts.  [default: the previous choice, or "
    "the standard locations]",
)
@click.option(
    "--extras",
    metavar="NAME,...",
    help="The extras to install, such as arrow,packages, or none.  [default: the previous choice, "
    "or the extras installed locally]",
)
@click.option(
    "--with",
    "packages",
    multiple=True,
    metavar="PACKAGE",
    help="An additional library to install, such as s3fs or 'pandas==3.*'. Libraries from earlier "
    "deployments are kept. Can be repeated.",
)
@click.option(
    "--without",
    multiple=True,
    metavar="PACKAGE",
    help="Remove a library that --with installed earlier. Can be repeated.",
)
@click.option(
    "--env-file",
    type=click.File(encoding="utf-8-sig"),
    metavar="FILE",
    help="A file of NAME=VALUE lines that replaces the nodes' environment variables. Pass "
    "/dev/null to remove all variables.  [default: keep the previous variables]",
)
@click.option("-i", "--identity", type=FILE, help="Log in with this private key only.")
@click.option(
    "--known-hosts",
    type=click.Path(dir_okay=False, resolve_path=True),
    help="Check host keys against this file instead of your own known_hosts.",
)
@click.option(
    "--accept-host-key",
    "fingerprints",
    multiple=True,
    metavar="SHA256:...",
    help="Accept an unknown host key with this fingerprint, without asking; repeatable.",
)
@click.option(
    "--offer",
    type=(FILE, str),
    metavar="KEY PATTERNS",
    help="Allow adding machines from the web UI, using this private key and only for hosts that "
    "match patterns such as ada@node*,10.0.0.0/24. Jobs can read the key.",
)
@click.option(
    "--timeout",
    type=duration,
    default="30m",
    show_default=True,
    help="How long to wait for the cluster at each step.",
)
@click.option("--keep-options", is_flag=True, hidden=True)  # for deployments from the web UI
@peer_command
def deploy(words: Sequence[str], peer: str | None, output: Printer, **flags: Any) -> None:
    """Create a cluster over SSH, or add machines to the cluster in PEERDISCO.

    The command installs this build on each [USER@]HOST[:PORT], starts a node, and waits until the
    node is ready. Run the command again to finish an interrupted deployment, or to start nodes that
    are down. Options after -- are passed to the nodes, and replace their previous options:

    \b
      peerdisco deploy node1 node2 node3 -- --slots 8
    """  # noqa: D301 - click's mark for a paragraph that stays as it is
    from peerdisco.client.resolve import configured_peer
    from peerdisco.deploy import default_cluster
    from peerdisco.deploy.build import Build
    from peerdisco.deploy.rollout import Rollout
    from peerdisco.deploy.ssh import Ssh
    from peerdisco.deploy.target import DeployRequest, TargetHost

    hosts, options = _hosts_and_options(words)
    _check_combination(flags, options)
    key_file, patterns = flags["offer"] or ("", "")
    dialogue = _Dialogue(output, hosts, flags["fingerprints"])
    request = DeployRequest(
        ssh=Ssh(flags["identity"] or "", flags["known_hosts"] or ""),
        confirm=dialogue.confirm,
        service=flags["service"],
        directory=flags["directory"],
        python=flags["python"],
        python_archive=flags["python_archive"] or "",
        extras=_extras(flags["extras"]),
        options=options,
        keeps_options=flags["keep_options"],
        packages=_packages(flags["packages"], "--with"),
        without=_packages(flags["without"], "--without"),
        variables=flags["env_file"] and _variables(flags["env_file"]),
        patterns=parse_patterns(patterns) if key_file else (),
        key=_private_key(key_file) if key_file else "",
    )
    targets = [TargetHost(host, request, dialogue.show) for host in hosts]
    default = default_cluster.saved()
    peer = peer or ("" if default else configured_peer())
    with (
        tempfile.TemporaryDirectory(prefix="peerdisco-deploy-") as folder,
        closing(Rollout(targets, peer, default, flags["timeout"])) as rollout,
    ):
        if flags["remove"]:
            rollout.remove(force=flags["force"])
        else:
            builds = cache(lambda extras, packages: Build(extras, Path(folder), packages))
            builds(request.extras, request.packages)  # refuses wrong extras before any login
            rollout.deploy(builds, upgrade=flags["upgrade"])
        failed = [str(target.host) for target in targets if target.has_failed]
        _summarize(rollout, failed, output)
    if flags["force"]:
        _forget_default(targets, output)
    if failed:
        raise PeerdiscoError(
            f"the deployment failed on {', '.join(failed)}; fix the cause, then repeat the command"
        )


class _Dialogue:
    """Shows a deployment's steps, and asks the user to confirm SSH host keys.

    The steps are shown as text or as JSON. This class is thread-safe.
    """

    def __init__(self, output: Printer, hosts: Sequence[Host], accepted: Sequence[str]) -> None:
        self._output = output
        self._accepted = accepted
        self._width = max(len(str(host)) for host in hosts)
        self._lock = threading.Lock()
        self._awaited = ""

    def show(self, step: DeployStep) -> None:
        detail = {
            DeployState.RUNNING: f"{step.detail} ...",
            DeployState.DONE: step.detail,
            DeployState.FAILED: f"FAILED: {step.detail}",
            DeployState.UNKNOWN_KEY: f"FAILED: {step.detail}, and add --accept-host-key "
            + step.fingerprint,
        }[step.state]
        with self._lock:
            if self._output.json:
                self._output.value(step)
            elif step.detail != self._awaited:  # all hosts wait for the same thing
                self._awaited = step.detail if step.detail.startswith("waiting") else ""
                line = f"{step.host:{self._width}}  {step.step:7}  {detail}"
                click.echo(escape_text(line), err=True)

    def confirm(self, host: Host, key: HostKey) -> bool:
        if key.fingerprint in self._accepted:
            return True
        if self._output.json or not sys.stdin.isatty():
            return False
        click.echo(f"{host} has the unknown {key.kind} key {key.fingerprint}", err=True)
        return click.confirm("Is that its key?", err=True)


def _hosts_and_options(words: Sequence[str]) -> tuple[list[Host], tuple[str, ...]]:
    count = next((place for place, word in enumerate(words) if word.startswith("-")), len(words))
    hosts = list(dict.fromkeys(map(parse_host, words[:count])))
    options = tuple(words[count:])
    if not 0 < len(hosts) <= HOSTS_MAX:
        raise click.UsageError(f"name 1 to {HOSTS_MAX} hosts; a host name cannot begin with a dash")
    for name in (word.partition("=")[0] for word in options):
        if name in OWN_OPTIONS:
            raise click.UsageError(f"leave out {name}: deploy sets it from PEERDISCO or --offer")
        if name in FOR_ONE_HOST and len(hosts) > 1:
            raise click.UsageError(
                f"the option {name} differs for each node: deploy one host at a time"
            )
    node = click.get_current_context().find_root().command
    context = click.Context(node, info_name="peerdisco")
    if rest := node.make_parser(context).parse_args(list(options))[1]:
        raise click.UsageError(f"{rest[0]!r} is not an option of a node: name all hosts before --")
    if options:
        node.make_context("peerdisco", list(options)).close()  # refuses wrong values
    return hosts, options


def _check_combination(flags: dict[str, Any], options: Sequence[str]) -> None:
    if flags["remove"] and (flags["upgrade"] or flags["offer"] or options):
        raise click.UsageError("--remove takes neither --upgrade, --offer nor options for nodes")
    if flags["remove"] and (flags["packages"] or flags["without"] or flags["env_file"]):
        raise click.UsageError("--remove deletes nodes: leave out --with, --without and --env-file")
    if flags["force"] and not flags["remove"]:
        raise click.UsageError("--force is only for --remove")


def _extras(text: str | None) -> tuple[str, ...] | None:
    return None if text is None else tuple(sorted({*text.split(",")} - {"", "none"}))


def _packages(given: Sequence[str], option: str) -> tuple[str, ...]:
    """Validate the packages given in an option, which must be names and not paths or URLs.

    A stored path would go stale, and a URL might leak credentials.
    """
    from peerdisco.deploy.build import package_name

    lines = tuple(re.sub(r" *([<>=!~,]+) *", r"\1", text.strip()) for text in given)
    for line in lines:
        if not PACKAGE.fullmatch(line) or line.endswith(ARCHIVES):
            raise click.UsageError(
                f"{option} takes one package by its name, such as s3fs or 'pandas==3.*'. For a "
                "wheel of your own, also name its folder in PIP_FIND_LINKS"
            )
        if package_name(line) == "peerdisco":
            raise click.UsageError(
                f"leave out {option} {line}: use --extras to choose peerdisco's optional "
                "dependencies"
            )
    return lines


def _variables(file: IO[str]) -> str:
    """Read and validate the environment variables in the file given by `--env-file`.

    Error messages never include a variable's value.
    """
    from peerdisco.deploy.agent import StepFailed, parse_variables

    try:
        variables = parse_variables(file.read(), file.name)
    except UnicodeError:
        raise click.UsageError(f"--env-file: {file.name} is not UTF-8 text") from None
    except StepFailed as error:
        raise click.UsageError(f"--env-file: {error}") from None
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items())


def _private_key(file: str) -> str:
    words = ["ssh-keygen", "-y", "-P", "", "-f", file]
    if subprocess.run(words, capture_output=True, check=False).returncode:  # noqa: S603 - no shell
        raise click.UsageError(
            f"--offer: {file} must be a private key without a passphrase, which only you can read. "
            "Make one for this purpose alone: ssh-keygen -t ed25519 -N '' -f FILE"
        )
    return Path(file).read_text()


def _summarize(rollout: Rollout, failed: Sequence[str], output: Printer) -> None:
    """Print the deployed cluster's health, and how to use the cluster.

    No token is printed, because the output may go to a log.
    """
    from peerdisco.deploy import default_cluster

    summary: dict[str, object] = {"failed": failed}
    lines = []
    if rollout.cluster is not None:
        status = rollout.cluster.status()
        summary |= {"cluster": status.facts.cluster, "verdict": status.verdict}
        lines.append(status.verdict.headline)
        if client := rollout.client_string():
            summary["client_file"] = file = str(default_cluster.keep(status.facts.cluster, client))
            summary["is_default"] = is_default = default_cluster.adopt(client)
            if is_default:
                lines.append(f"Your commands and programs now use this cluster: see {user_file()}")
                lines.append("  Check:   peerdisco status")
            else:
                lines.append(f"  Use:     export PEERDISCO=$(cat {shlex.quote(file)})")
        lines.append("  Look:    peerdisco token create --web")
    output.value(summary, "\n".join(lines) or None)


def _forget_default(targets: Sequence[TargetHost], output: Printer) -> None:
    from peerdisco.deploy.default_cluster import forget_if_gone

    clients = {target.cluster: target.client for target in targets if target.client}
    if any(map(forget_if_gone, clients.values())) and not output.json:
        click.echo(f"No node of the cluster responds, so {user_file()} no longer names it.")
