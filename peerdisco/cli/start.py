"""The command `peerdisco`, which starts or restarts a node, and the list of subcommands."""

import sys
from typing import Any

import click

from peerdisco import __version__
from peerdisco.cli.configuration import chosen_overrides
from peerdisco.cli.help import RootGroup, print_all_help
from peerdisco_common.units import duration

COMMANDS = {
    "status": (
        "peerdisco.cli.cluster:status",
        "Show the cluster's health and which failures it can survive.",
    ),
    "nodes": (
        "peerdisco.cli.cluster:nodes",
        "List the nodes of the cluster, pause and resume them.",
    ),
    "job": ("peerdisco.cli.job:job", "Submit, watch and stop jobs."),
    "run": ("peerdisco.cli.run:run_command", "Run a whole Python program on the cluster."),
    "map": ("peerdisco.cli.map:map_command", "Run a shell command for each argument."),
    "sql": ("peerdisco.cli.sql:sql_command", "Run a SQL query over files and tags."),
    "worker": ("peerdisco.cli.worker:worker", "Run and test workers in other languages."),
    "ddfs": ("peerdisco.cli.ddfs:ddfs", "Store files in the cluster and read them back."),
    "cache": ("peerdisco.cli.cache:cache", "List and delete cached task outputs."),
    "backup": ("peerdisco.cli.backup:backup", "Copy tags to a folder or an object store."),
    "restore": ("peerdisco.cli.backup:restore", "Restore tags from a backup."),
    "recover": ("peerdisco.cli.recover:recover", "Continue without permanently lost nodes."),
    "layout": ("peerdisco.cli.layout:layout", "Show and change which nodes store data."),
    "dht": ("peerdisco.cli.layout:dht", "Look up keys in the distributed hash table."),
    "raft": ("peerdisco.cli.raft:raft", "Inspect Raft groups, and recover one."),
    "schedule": (
        "peerdisco.cli.schedule:schedule",
        "Run programs at fixed times, or when a tag changes.",
    ),
    "webhook": (
        "peerdisco.cli.webhook:webhook",
        "Report failed schedules and lost nodes to a URL.",
    ),
    "secret": ("peerdisco.cli.secret:secret", "Store API keys and passwords for jobs."),
    "token": ("peerdisco.cli.token:token", "Give machines and programs access, and revoke it."),
    "certificate": (
        "peerdisco.cli.cluster:certificate",
        "Print the cluster's CA certificate.",
    ),
    "deploy": ("peerdisco.cli.deploy:deploy", "Install and start nodes over SSH."),
    "demo": ("peerdisco.cli.demo:demo", "Run a job on three nodes and kill one of them."),
    "config": (
        "peerdisco.cli.settings:config",
        "List the settings of this node and where each comes from.",
    ),
    "version": ("peerdisco.cli.cluster:version", "Print the version of this program."),
}
DISCO = {
    "jobs": "job list",
    "submit": "job submit",
    **{
        name: f"job {name}"
        for name in (
            "wait",
            "results",
            "events",
            "kill",
            "purge",
            "stageresults",
            "oob",
            "pstats",
            "deref",
            "jobdict",
        )
    },
}
"""Disco's commands that work here too, as aliases."""
REPLACED = {
    "start": "peerdisco",
    "nodaemon": "peerdisco",
    "restart": "peerdisco",
    "stop": "systemctl stop peerdisco` or `kill PID",
    "test": "python -m peerdisco.disco -m unittest",
    "debug": "peerdisco raft",
    "nodeinfo": "peerdisco nodes",
    "blacklist": "peerdisco nodes pause",
    "whitelist": "peerdisco nodes resume",
    "mapresults": "peerdisco stageresults",
    "client_version": "peerdisco version",
    "master_version": "peerdisco status",
}
"""Other commands of Disco, and what to use instead."""
COMPLETION = """\b
Shell completion, in ~/.bashrc, ~/.zshrc or ~/.config/fish/config.fish:
  eval "$(_PEERDISCO_COMPLETE=bash_source peerdisco)"
  eval "$(_PEERDISCO_COMPLETE=zsh_source peerdisco)"
  _PEERDISCO_COMPLETE=fish_source peerdisco | source
"""


def _above_zero(_ctx: click.Context, _option: click.Parameter, value: float | None) -> float | None:
    if value is not None and not value > 0:
        raise click.BadParameter("use a duration above 0, such as 5m, or leave the option out")
    return value


@click.group(
    cls=RootGroup,
    epilog=COMPLETION,
    lazy=COMMANDS,
    aliases=DISCO,
    replaced=REPLACED,
    invoke_without_command=True,
    # Without `color`, click drops the colour codes from data that goes into a pipe.
    context_settings={"help_option_names": ["-h", "--help"], "color": True},
)
@click.version_option(__version__, message="peerdisco %(version)s")
@click.option(
    "--join",
    metavar="TOKEN",
    help="Join a cluster with this join token. Pass - to read the token from standard input.",
)
@click.option(
    "--join-file",
    type=click.Path(readable=False, allow_dash=True),
    metavar="FILE",
    help="Join a cluster with the join token in this file.",
)
@click.option(
    "--secret-file",
    metavar="FILE",
    help="A file with the cluster secret, to use instead of a join token. Create one with "
    "`openssl rand -hex 32`. Requires --seeds.",
)
@click.option(
    "--seeds",
    metavar="HOST[:PORT],...",
    help="Addresses at which to look for the cluster. A host name may resolve to several "
    "addresses. With --secret-file, the first seed creates the cluster if all seeds respond "
    "and none belongs to a cluster yet.",
)
@click.option(
    "--listen",
    metavar="HOST[:PORT]",
    help="The UDP and TCP address to listen on for other nodes.  [default: all interfaces, port "
    "8990]",
)
@click.option(
    "--advertise", metavar="HOST[:PORT]", help="Address at which other nodes reach this one."
)
@click.option(
    "--http",
    metavar="HOST[:PORT]",
    help="The address of the REST API and the web UI. With via=HOST, the node uses its own address "
    "in the network of that host.  [default: 127.0.0.1:8989]",
)
@click.option("--data", metavar="DIRECTORY", help="Data directory of the node.")
@click.option(
    "--name", help="The node's display name.  [default: the previous name, or the host name]"
)
@click.option(
    "--slots",
    type=click.IntRange(1, 1024),
    metavar="COUNT",
    help="The number of tasks to run at the same time.  [default: based on cores and memory]",
)
@click.option(
    "--memory",
    metavar="SIZE",
    help="The total memory that tasks may reserve, such as 16G.  [default: the memory of the "
    "machine or container]",
)
@click.option(
    "--gpus",
    metavar="COUNT",
    help="The number of GPUs for tasks.  [default: the GPUs in CUDA_VISIBLE_DEVICES, or all "
    "detected GPUs]",
)
@click.option(
    "--labels",
    metavar="NAME[=VALUE],...",
    help="Labels of this node that jobs can ask for, such as ssd,gpu=a100.",
)
@click.option(
    "--policy",
    type=click.Choice(["priority", "fair", "first-come"]),
    default="priority",
    show_default=True,
    help="The scheduling policy, which decides which job receives a free slot. Use the same "
    "policy on all nodes.",
)
@click.option(
    "--capacity",
    type=click.IntRange(1, 64),
    help="This node's share of the stored data, relative to the other nodes. Use the size of each "
    "disk in one unit, such as terabytes.  [default: the previous capacity, or 1]",
)
@click.option("--no-storage", is_flag=True, help="Run tasks, but store no data for the cluster.")
@click.option(
    "--ephemeral",
    is_flag=True,
    help="Only run tasks, and store neither data nor job state. The cluster forgets the node soon "
    "after it stops. Use this for spot instances and batch allocations.",
)
@click.option(
    "--exit-when-idle",
    type=duration,
    callback=_above_zero,
    help="Exit when no job has needed this node for DURATION, such as 5m. Implies --ephemeral.",
)
@click.option(
    "--exit-after",
    type=duration,
    callback=_above_zero,
    help="Exit after running for DURATION, such as 4h, and stop accepting tasks shortly before. "
    "Implies --ephemeral.",
)
@click.option(
    "--no-environments",
    is_flag=True,
    help="Never install packages. The node then skips jobs that need their own packages or "
    "another Python version.",
)
@click.option(
    "--zone",
    default="",
    help="The node's failure domain, such as its rack.  [default: the previous zone]",
)
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="NAME=VALUE",
    help="Change a setting, as in storage.repair_bytes_per_s=100M. Can be repeated. `peerdisco "
    "config --all` lists the settings.",
)
@click.option(
    "--udp",
    type=click.Choice(["aioudp", "asyncio"]),
    default="aioudp",
    show_default=True,
    help="The library to use for UDP. See the README for aioudp's licence.",
)
@click.option(
    "--trust-local-users/--no-trust-local-users",
    default=False,
    help="Let every user of this machine use the node without a token, with the same rights as "
    "the node's own user.  [default: no]",
)
@click.option(
    "--disco-clients",
    type=click.Choice(["local", "trusted-network"]),
    default="local",
    show_default=True,
    help="Whether to accept Disco clients from this machine only or from the whole network. These "
    "clients can run code on the nodes without a token.",
)
@click.option(
    "--worker-user",
    default="",
    metavar="USER",
    help="Run workers in other languages as this user, so that they cannot read the node's data. "
    "The node must run as root.",
)
@click.option(
    "--deploy-key",
    default="",
    metavar="FILE",
    help="The private SSH key for adding machines from the web UI. Jobs can read this key.",
)
@click.option(
    "--deploy-hosts",
    default="",
    metavar="PATTERNS",
    help="The machines that may be added from the web UI, such as ada@node*,ada@10.0.0.0/24.",
)
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="Level of the node's log on stderr.",
)
@click.option(
    "--log-format",
    type=click.Choice(["text", "json"]),
    default="text",
    show_default=True,
    help="The format of the node's log. The json format prints one object per line.",
)
@click.option(
    "--help-all",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=print_all_help,
    help="Show all commands and options, and exit.",
)
@click.pass_context
def peerdisco(ctx: click.Context, /, **options: Any) -> None:
    """peerdisco runs Python batch jobs on your Linux machines: MapReduce, parallel calls and SQL.

    Without a command, peerdisco starts a node. A node that has run before rejoins its cluster.
    """  # noqa: D403
    if ctx.invoked_subcommand is not None:
        _refuse_node_options(ctx)
        return
    from peerdisco.node.startup.platforms import require_node_platform

    require_node_platform("a node")
    from peerdisco.cli.settings import started_with
    from peerdisco.node.startup.daemon import Options, run

    if options["join"] is not None and options["join_file"] is not None:
        raise click.UsageError("use either --join or --join-file, not both")
    options["stores"] = not options.pop("no_storage")
    options["has_environments"] = not options.pop("no_environments")
    options["settings"] = chosen_overrides(ctx, options["settings"])
    sys.exit(run(Options(**options, describe=lambda: started_with(ctx))))


def _refuse_node_options(ctx: click.Context) -> None:
    for parameter in ctx.command.params:
        source = ctx.get_parameter_source(parameter.name or "")
        if source is click.core.ParameterSource.COMMANDLINE:
            raise click.UsageError(
                f"{parameter.opts[0]} is an option for starting a node, not for "
                f"`{ctx.invoked_subcommand}`; to choose a node, add `--peer HOST:PORT` "
                "after the command"
            )
