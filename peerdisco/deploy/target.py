"""Performs the steps of a deployment on one host. `rollout.py` decides when each step runs."""

import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from peerdisco.deploy import units
from peerdisco.deploy.agent import FIRST_BOOT, VARIABLES, digest
from peerdisco.deploy.build import Build, package_name
from peerdisco.deploy.ssh import HostFailed, HostKey, Ssh, SshSession, UnknownKey
from peerdisco.errors import PeerdiscoError
from peerdisco.host.environments.interpreters import PLACES
from peerdisco.jobpack import PYTHON
from peerdisco.security.host_names import Host
from peerdisco.security.tokens import (
    CLIENT_PREFIX,
    DEFAULT_HTTP_PORT,
    DEFAULT_PEER_PORT,
    parse_address,
    parse_token,
)
from peerdisco_common.addresses import Address, is_loopback
from peerdisco_common.display import few
from peerdisco_common.rest.deployments import DeployState, DeployStep
from peerdisco_common.units import size

ALL_INTERFACES = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - with TLS and tokens
"""The addresses that mean all interfaces, each with the loopback address that reaches it."""
WITHOUT_STORAGE = ("--no-storage", "--ephemeral", "--exit-when-idle", "--exit-after")
RUNS_AS = {
    "system": "as a system service",
    "user": "as a user service",
    "process": "as a background process, until the machine restarts",
}
UNITS: dict[str, Callable[..., str]] = {"system": units.system_unit, "user": units.user_unit}

type Builds = Callable[[tuple[str, ...] | None, tuple[str, ...]], Build]
"""Returns the `Build` for given extras and packages."""


@dataclass(frozen=True, slots=True)
class DeployRequest:
    """The options that the operator has passed. See `peerdisco deploy --help`.

    Attributes:
        options: The nodes' options. Without any, a deployed node keeps its own; it also keeps
            `python`, `extras` and `directory` unless they are given.
        python_archive: A tar file of Python for the hosts that have none, or "" to use uv.
        keeps_options: Whether a deployed node keeps its options even if some are given.
        packages: Requirements to add to a host's packages; `without` names those to remove.
        variables: The text of the nodes' file of environment variables; None to keep theirs.
        key: The private key with which the nodes deploy to the hosts of `patterns`.
        confirm: A callback that returns True if a host's unknown key should be trusted.
    """

    ssh: Ssh
    confirm: Callable[[Host, HostKey], bool]
    service: str = "auto"
    directory: str = ""
    python: str = ""
    python_archive: str = ""
    extras: tuple[str, ...] | None = None
    options: tuple[str, ...] = ()
    keeps_options: bool = False
    packages: tuple[str, ...] = ()
    without: tuple[str, ...] = ()
    variables: str | None = field(default=None, repr=False)
    key: str = field(default="", repr=False)
    patterns: tuple[Host, ...] = ()


class NodeSetup(msgspec.Struct, frozen=True):
    """The configuration of a deployed node. The host stores it, so later releases must read it.

    Attributes:
        build: The name of the folder of the node's build.
        options: The node's options, as the operator gave them.
        patterns: The hosts to which the node may deploy; `key` is a hash of its ssh key for them.
        http: The address at which the node's own host reaches its client port.
        is_open: Whether other machines can reach the client port.
        python: The path of the interpreter from which the build was made.
        packages: The requirements of all `--with`.
    """

    build: str
    options: tuple[str, ...] = ()
    patterns: str = ""
    key: str = ""
    data: str = ""
    http: str = ""
    is_open: bool = True
    command: tuple[str, ...] = ()
    unit: str = ""
    python: str = ""
    extras: tuple[str, ...] | None = None
    packages: tuple[str, ...] = ()


class TargetHost:
    """Performs the steps of a deployment on one host. The steps raise HostFailed.

    Attributes:
        setup: The configuration of the node that is deployed on the host, if any.
        cluster: The id of the cluster whose data is on the host, or "".
        node: The id of the host's node.
        client: The client string that the node has created, or "" if its client port is closed.
        has_failed: Whether a step has failed. No further steps run after that.
        unknown_key: The host's unknown ssh key, until `confirm_key` is called.
    """

    def __init__(
        self, host: Host, request: DeployRequest, report: Callable[[DeployStep], None]
    ) -> None:
        self.host = host
        self._request = request
        self._report = report
        self.setup: NodeSetup | None = None
        self.cluster = self.node = self.client = ""
        self.is_running = self.has_failed = False
        self.unknown_key: HostKey | None = None
        self._is_confirmed = False
        self._step = "connect"
        self._detail = ""
        self._connection: SshSession | None = None
        self._facts: dict[str, Any] = {}

    @property
    def python(self) -> str:
        """The Python version of a new build on this host."""
        return str(self._facts["python"])

    def begin(self, step: str, detail: str) -> None:
        """Report that a step is in progress, unless the same progress was just reported."""
        if (step, detail) != (self._step, self._detail):
            self._report_step(step, DeployState.RUNNING, detail)

    def done(self, step: str, detail: str) -> None:
        self._report_step(step, DeployState.DONE, detail)

    def fail(self, reason: str, step: str = "") -> None:
        """Report that a step, by default the current one, has failed."""
        if not self.has_failed:
            self.has_failed = True
            self._report_step(step or self._step, DeployState.FAILED, reason)

    def connect(self) -> None:
        """Log in to the host, and find out what is installed there.

        If the host's ssh key is unknown, this only sets `unknown_key`.
        """
        self.begin("connect", "logging in")
        try:
            connection = self._log_in()
        except UnknownKey:
            if self._is_confirmed:
                raise
            self.unknown_key = self._request.ssh.host_key(self.host)
            return
        request = self._request
        facts = connection.call(
            "choose",
            service=request.service,
            directory=request.directory,
            python=request.python,
            version=PYTHON,
            places=PLACES,
        )
        if facts["awaits_first_boot"]:  # the data volume may not be mounted yet
            raise HostFailed(
                "cloud-init has not finished installing peerdisco: wait with `sudo cloud-init "
                "status --wait` there. If that fails, read /var/log/cloud-init-output.log, and "
                f"correct or delete {FIRST_BOOT}.conf"
            )
        if facts["needs_root"]:
            connection.call("become_root")
            connection.hello()
        choices = {name: facts[name] for name in ("service", "root", "interpreter")}
        facts |= connection.call("survey", **choices)
        self._facts = facts
        self.setup = msgspec.convert(facts["setup"], NodeSetup | None)
        self._set_identity(facts)
        self.is_running = facts["is_running"]
        python = f"Python {self.python}" if facts["has_python"] else f"no Python {self.python} yet"
        self.done("connect", f"{facts['system']}, {python}")

    def confirm_key(self) -> None:
        """Ask the operator about the host's unknown ssh key, and trust it or fail the host."""
        key = self.unknown_key
        self.unknown_key = None
        assert key is not None
        if self._request.confirm(self.host, key):
            self._request.ssh.trust(self.host, key)
            self._is_confirmed = True
            return
        detail = (
            f"its {key.kind} key {key.fingerprint} is unknown. Compare it with what "
            "`ssh-keyscan localhost | ssh-keygen -lf -` prints there"
        )
        self.has_failed = True
        self._report_step("connect", DeployState.UNKNOWN_KEY, detail, key.fingerprint)

    def check(self, *, upgrade: bool) -> None:
        """Fail this host if `--upgrade` is needed but missing, or is given for a new host."""
        if upgrade and self.setup is None:
            self.fail("no node is deployed there: leave out --upgrade to add one", "install")
        old_packages = self.setup.packages if self.setup else ()
        if not upgrade and self.setup and self._packages() != old_packages:
            self.fail("changing the packages needs a new build: add --upgrade", "install")

    def choose_build(self, builds: Builds, *, upgrade: bool) -> Build:
        """Choose the build to install on the host.

        It consists of the running peerdisco and the requested packages, or the packages that the
        host already has.
        """
        packages = self._packages()
        if self._request.extras is None and self.setup is not None:
            try:
                return builds(self.setup.extras, packages)
            except PeerdiscoError as error:
                if upgrade:
                    raise PeerdiscoError(
                        f"{self.host} would lose an extra: {error}. Install the extra here, or "
                        "name the extras to keep with --extras"
                    ) from None
        return builds(self._request.extras, packages)

    def desired_setup(self, build: Build, *, upgrade: bool) -> NodeSetup:
        """Return the setup that the node should have: the current one plus requested changes."""
        setup = self.setup or NodeSetup("")
        request = self._request
        if upgrade or self.setup is None:
            name = self._name_of(build)
            setup = msgspec.structs.replace(
                setup,
                build=name,
                python=self._facts["interpreter"],
                extras=build.extras,
                packages=build.packages,
            )
        is_kept = not request.options or (request.keeps_options and self.setup is not None)
        patterns = (
            pattern._replace(user=pattern.user or self._facts["user"])
            for pattern in request.patterns
        )
        return msgspec.structs.replace(
            setup,
            options=setup.options if is_kept else request.options,
            patterns=",".join(map(str, patterns)) or setup.patterns,
            key=digest(request.key)[:16] if request.key else setup.key,
        )

    def needs_restart(self, wanted: NodeSetup) -> bool:
        """Return True if the node is running with an outdated setup or outdated variables."""
        is_same = wanted == self.setup and self._variables_hash() == self._facts["variables"]
        return self.is_running and not is_same

    def install(self, build: Build, name: str) -> None:
        """Install a build on the host, beside its earlier builds."""
        new = self._name_of(build)
        if name != new:
            self.done("install", f"keeps the build {name}; --upgrade replaces it by {new}")
            return
        if not self._facts["has_python"]:
            self._install_python(build)
        if name in self._facts["builds"]:
            self.done("install", f"has {_describe_build(build)} already")
            return
        python = self.python
        # `missing` stays None until a check passes. It then says why the C extension is absent.
        missing = None
        why = f"the local ones are not for Python {python} on {self._facts['system']}"
        if build.fits(python, self._facts["system"]):
            self._send(build, name, with_libraries=True)
            try:
                missing = self._call("check", build=name, modules=build.modules)
            except HostFailed as error:
                why = f"the local ones do not work there ({str(error).splitlines()[-1].strip()})"
        if missing is None:
            self._send(build, name, with_libraries=False)
            self._fetch(build, name, f"libraries from its index, since {why}", has_libraries=False)
        elif build.packages:
            self._fetch(build, name, f"{few(build.packages)} from its index", has_libraries=True)
        if missing is None or build.packages:
            missing = self._call("check", build=name, modules=build.modules)
        self._call("finish", build=name)
        notes = [f"{_describe_build(build)} in {self._facts['root']}"]
        if missing:
            notes.append(f"without the compiled module, so jobs take more CPU time: {missing}")
        if python != PYTHON:
            notes.append(f"jobs from Python {PYTHON} need that version there, and [packages]")
        self.done("install", "; ".join(notes))

    def start_first_node(self, wanted: NodeSetup) -> None:
        """Start the first node of a cluster."""
        if not self._complete_setup(wanted, joins=False).is_open:
            raise HostFailed(
                "this machine must be able to reach the first node's client port: leave out --http"
            )
        if not is_storing(wanted):
            raise HostFailed(
                "the first node must store data: to add this node to an existing cluster, set "
                "PEERDISCO"
            )
        self.start(wanted)

    def start(self, wanted: NodeSetup, join: str = "") -> None:
        """Start or restart the node. Only a new node of an existing cluster needs `join`."""
        what = "restarting the node" if self.is_running else "starting the node"
        if self.setup and self.setup.options not in ((), wanted.options):
            what += f" with new options in place of `{shlex.join(self.setup.options)}`"
        if self._variables_hash() != self._facts["variables"]:
            what += ", with new variables" if self._variables_hash() else ", without its variables"
        self.begin("start", what)
        # Without its join token, a node that has lost its disk would create a new cluster.
        has_joined = bool(self.cluster) and "--join-file" in wanted.command
        setup = self._complete_setup(wanted, joins=bool(join) or has_joined)
        started = self._call(
            "start",
            setup=msgspec.to_builtins(setup),
            host=str(self.host),
            join=join,
            key=self._request.key,
            variables=self._request.variables,
        )
        self.setup = setup
        self.is_running = True
        self._set_identity(started)
        self.done("start", f"runs {RUNS_AS[self._facts['service']]}")

    def remove(self, *, with_data: bool) -> None:
        self.begin("remove", "stopping the node")
        self._call("remove", with_data=with_data)
        if self.setup is None:
            self.done("remove", "no node is deployed there")
        elif with_data:
            self.done("remove", "the node and its data are removed")
        else:
            self.done("remove", f"the node is removed; its data stays in {self.setup.data}")

    def client_addresses(self) -> tuple[Address, Address]:
        """Return the client port at the node's own address, and at the address that ssh uses.

        The two differ if the host is behind address translation, as in most clouds.
        """
        own = parse_token(self.client, CLIENT_PREFIX).addresses[0]
        return own, (self._request.ssh.setting(self.host, "hostname"), own[1])

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()

    def _set_identity(self, reply: dict[str, Any]) -> None:
        self.cluster = reply["cluster"]
        self.node = reply["node"]
        self.client = reply["client"]

    def _log_in(self) -> SshSession:
        self.close()
        self._connection = SshSession(self._request.ssh, self.host, self._request.python)
        self._connection.hello()
        return self._connection

    def _name_of(self, build: Build) -> str:
        return f"{build.id}-py{self.python}-{digest(self._facts['interpreter'])[:4]}"

    def _packages(self) -> tuple[str, ...]:
        lines = (*(self.setup.packages if self.setup else ()), *self._request.packages)
        by_name = {package_name(line): line for line in lines}
        dropped = list(map(package_name, self._request.without))
        return tuple(by_name[name] for name in sorted(by_name) if name not in dropped)

    def _variables_hash(self) -> str:
        """Return the hash of the environment variables that the node should have, or ""."""
        text = self._request.variables
        return str(self._facts["variables"]) if text is None else text and digest(text)

    def _describe_platform(self) -> str:
        return f"{self._facts['system']} {self._facts['library']}"

    def _install_python(self, build: Build) -> None:
        """Install Python in the node's directory, from the operator's archive or with uv."""
        install = partial(self._call, "install_python", version=self.python)
        if archive := self._request.python_archive:
            self.begin("install", f"sending Python {self.python}")
            install(Path(archive), sent="archive")
            return
        self.begin("install", f"downloading Python {self.python} with uv")
        try:
            if self._facts["has_uv"]:
                install()
            else:
                install(build.fetch_uv(self._describe_platform()), sent="uv")
        except PeerdiscoError as error:
            raise HostFailed(
                f"it has no suitable Python, and cannot download one: {error}\nSend an archive of "
                f"Python {self.python} with --python-archive, or install that version there"
            ) from None

    def _send(self, build: Build, name: str, *, with_libraries: bool) -> None:
        """Recreate a build's folder on the host, and send it this installation's files."""
        self._call("create", build=name)
        self.begin("install", "packing this installation")
        archives = [build.own_archive(), *([build.library_archive()] if with_libraries else [])]
        self._unpack(name, *archives)

    def _unpack(self, name: str, *archives: Path) -> None:
        self.begin("install", f"sending {size(sum(file.stat().st_size for file in archives))}")
        for archive in archives:
            self._call("unpack", archive, build=name)
        self.begin("install", "checking the installation")

    def _fetch(self, build: Build, name: str, what: str, *, has_libraries: bool) -> None:
        """Install the extra packages and any missing libraries on the host.

        The host's package index is tried first, and then this machine's.
        """
        wanted = [*(() if has_libraries else build.requirements), *build.packages]
        self.begin("install", f"fetching {what}")
        try:
            self._call("fetch", build=name, requirements=wanted, pins=build.pins)
            return
        except HostFailed as error:
            refusal = f"it cannot get {what}: {error}"
        self.begin("install", "the host could not fetch them; fetching them on this machine")
        try:
            archive = build.fetched_archive(wanted, self.python, self._describe_platform())
        except PeerdiscoError as error:
            advice = (
                f"\nIf one of {', '.join(build.packages)} has no build for Python {self.python}, "
                "choose another version with --with NAME==VERSION, or remove it with --without NAME"
            )
            raise HostFailed(
                f"{refusal}\nThis machine cannot fetch the libraries either: {error}"
                f"{advice if build.packages else ''}"
            ) from None
        self._send(build, name, with_libraries=has_libraries)  # start afresh after the failed fetch
        self._unpack(name, archive)

    def _complete_setup(self, wanted: NodeSetup, *, joins: bool) -> NodeSetup:
        facts = self._facts
        if self._request.directory:
            facts = facts | {"data": f"{facts['root']}/data"}
        return complete_setup(
            wanted, facts, joins=joins, has_variables=bool(self._variables_hash())
        )

    def _call(self, name: str, /, *archive: Any, **arguments: object) -> Any:
        assert self._connection is not None
        return self._connection.call(name, *archive, **arguments)

    def _report_step(
        self, step: str, state: DeployState, detail: str, fingerprint: str = ""
    ) -> None:
        self._step = step
        self._detail = detail
        self._report(
            DeployStep(
                host=str(self.host),
                step=step,
                state=state,
                detail=detail,
                fingerprint=fingerprint,
                node=self.node,
            )
        )


def complete_setup(
    wanted: NodeSetup, facts: dict[str, Any], *, joins: bool, has_variables: bool
) -> NodeSetup:
    """Fill in a setup's data directory, addresses, command line and systemd unit.

    `facts` are the results of the agent's `choose` and `survey`.
    """
    root = facts["root"]
    address = facts["address"]
    data, options = split_option(wanted.options, "--data")
    if data.startswith("~/"):
        data = facts["home"] + data[1:]
    if wanted.data and data not in ("", wanted.data):
        raise HostFailed(
            f"the node's data is in {wanted.data}: to change --data, --remove the node first"
        )
    data = data or wanted.data or facts["data"]
    given = {name: split_option(options, name)[0] for name in ("--listen", "--advertise")}
    listen = parse_address(given["--listen"] or "0.0.0.0", DEFAULT_PEER_PORT)[0]  # noqa: S104
    if address and not given["--advertise"] and listen in ALL_INTERFACES:
        options += ["--advertise", f"[{address}]" if ":" in address else address]
    http = split_option(options, "--http")[0]
    if not http:
        is_v6 = split_option(options, "--advertise")[0].startswith("[") or ":" in listen
        http = f"{'[::]' if is_v6 else '0.0.0.0'}:{DEFAULT_HTTP_PORT}"  # noqa: S104
        options += ["--http", http]
    secret_file = split_option(wanted.command, "--secret-file")[0]
    if secret_file and not joins:
        # Without its seeds, a node from cloud-init that has lost its data would create a cluster.
        seeds = split_option(wanted.command, "--seeds")[0]
        options = ["--secret-file", secret_file, "--seeds", seeds, *options]
    if wanted.patterns:
        options += ["--deploy-key", f"{root}/key", "--deploy-hosts", wanted.patterns]
    words = (f"{root}/current/bin/peerdisco", data, options, f"{root}/join" if joins else None)
    unit = UNITS.get(facts["service"])
    variables = f"{root}/{VARIABLES}" if has_variables else ""
    host = parse_address(http, DEFAULT_HTTP_PORT)[0]
    return msgspec.structs.replace(
        wanted,
        data=data,
        http=ALL_INTERFACES.get(host, host),
        is_open=not is_loopback(host),
        command=tuple(units.node_command(*words)),
        unit=unit(*words, variables_file=variables) if unit else "",
    )


def _describe_build(build: Build) -> str:
    parts = [f"[{','.join(build.extras)}]"] if build.extras else []
    more = " ".join((*parts, *build.packages))
    return f"{build.id} with {more}" if more else build.id


def is_storing(setup: NodeSetup | None) -> bool:
    """Return True if a node's options allow it to store data."""
    options = setup.options if setup else ()
    return not any(word.partition("=")[0] in WITHOUT_STORAGE for word in options)


def split_option(words: Sequence[str], option: str) -> tuple[str, list[str]]:
    """Remove one option from a command line.

    Returns the option's last value or an empty string, and the remaining words.
    """
    value = ""
    others = []
    rest = iter(words)
    for word in rest:
        if word == option:
            value = next(rest, "")
        elif word.startswith(f"{option}="):
            value = word.partition("=")[2]
        else:
            others.append(word)
    return value, others
