"""Generates a node's systemd unit, for `peerdisco deploy` and the files in `deploy/systemd/`.

This module only returns text. The caller must create the unit's user and that user's join file.
"""

import re
from collections.abc import Sequence

from peerdisco.errors import ConfigurationError

SYSTEM_USER = "peerdisco"
SYSTEM_DATA = "/var/lib/peerdisco"
"""The data directory that systemd creates for the service. Any other must be writable already."""

_UNIT = """\
[Unit]
Description=peerdisco node
{ordering}StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
{variables}TimeoutStartSec=5min
Restart=on-failure
RestartSec=5
# Wrong options, or a refused join: a restart will not help.
RestartPreventExitStatus=2 78
# The node ends its tasks itself, and outlives one that the kernel kills for its memory.
KillMode=mixed
OOMPolicy=continue
LimitNOFILE=65536
{account}
[Install]
WantedBy={target}
"""

_ORDERING = """\
Wants=network-online.target
After=network-online.target
RequiresMountsFor={data}
"""

# RestrictSUIDSGID would forbid `chmod g+s` on shared folders, and openat2, which tar needs.
_ACCOUNT = """\
# Not DynamicUser: its state directory is mounted noexec, and jobs run programs from there.
User={user}
{state}# Jobs still get the GPUs, and the shared file systems that this user may use.
NoNewPrivileges=yes
ProtectSystem=full
ProtectControlGroups=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
"""

_STATE = """\
StateDirectory=peerdisco
StateDirectoryMode=0700
"""


def node_command(
    executable: str, data: str, options: Sequence[str] = (), join_file: str | None = None
) -> list[str]:
    """Return the command line that starts a node, with or without systemd.

    Without a join file, a new node creates a new cluster. A node that has already joined a cluster
    no longer needs the file.
    """
    joining = ["--join-file", join_file] if join_file else []
    return [executable, "--data", data, *joining, *options]


def system_unit(
    executable: str,
    data: str = SYSTEM_DATA,
    options: Sequence[str] = (),
    join_file: str | None = None,
    user: str = SYSTEM_USER,
    variables_file: str = "",
) -> str:
    """Return the text of a systemd unit for /etc/systemd/system that runs a node.

    `user` must exist and be able to read the join file. Raise ConfigurationError if an argument
    cannot be written in a unit file.
    """
    if not re.fullmatch(r"\w[\w.@-]*", user, re.ASCII):
        raise ConfigurationError(f"a service cannot run as {user!r}: choose a plain user name")
    # ProtectSystem makes /usr/local read-only, too.
    state = _STATE if data == SYSTEM_DATA else f"ReadWritePaths={_quote(data)}\n"
    return _UNIT.format(
        ordering=_ORDERING.format(data=_quote(data)),
        command=_exec_start(executable, data, options, join_file),
        variables=_environment_file(variables_file),
        account=_ACCOUNT.format(user=user, state=state),
        target="multi-user.target",
    )


def user_unit(
    executable: str,
    data: str,
    options: Sequence[str] = (),
    join_file: str | None = None,
    variables_file: str = "",
) -> str:
    """Return the text of a systemd unit for ~/.config/systemd/user that runs a node.

    The node keeps running after logout only if `loginctl enable-linger` has been run. Raise
    ConfigurationError if an argument cannot be written in a unit file.
    """
    return _UNIT.format(
        ordering="",
        command=_exec_start(executable, data, options, join_file),
        variables=_environment_file(variables_file),
        account="",
        target="default.target",
    )


def _environment_file(path: str) -> str:
    """Return a unit's `EnvironmentFile` line, whose path systemd treats as an unquoted glob."""
    if re.search(r"[*?[{\\]", path) or not path.isprintable():
        raise ConfigurationError(f"systemd cannot read {path}: choose a path without * ? [ and {{")
    return f"EnvironmentFile={path.replace('%', '%%')}\n" if path else ""


def _exec_start(executable: str, data: str, options: Sequence[str], join_file: str | None) -> str:
    for path in (executable, data, join_file or "/"):
        if not path.startswith("/"):
            raise ConfigurationError(f"a service needs absolute paths, but {path!r} is relative")
    if re.search(r"""["'\\$]""", executable):
        raise ConfigurationError(
            f"systemd cannot start {executable}: install peerdisco in a path without quotes, "
            "backslashes and dollar signs"
        )
    command = node_command(executable, data, options, join_file)
    return " ".join(_quote(word).replace("$", "$$") for word in command)


def _quote(word: str) -> str:
    """Quote a word by the rules of systemd.syntax(7), and escape `%`."""
    if not word.isprintable():
        raise ConfigurationError(
            f"a systemd unit file cannot hold {word!r}: leave out control characters"
        )
    if re.fullmatch(r"[\w@+=:,./-]+", word, re.ASCII):
        return word
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") + '"'
