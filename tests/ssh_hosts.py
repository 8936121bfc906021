"""Machines for tests: each has a real sshd, and a network, mounts and processes of its own.

A `Network` is an operator's machine with a bridge to its hosts, and nothing else: no index, and no
way out. `/etc` and all that a deployment writes to are private, so this machine stays as it is.
On hosts with `systemd=True`, `tests/fake_systemd.py` stands in for systemctl and its relatives.
"""

import os
import shutil
import stat
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from peerdisco.jobpack import PYTHON

USER, UID = "ada", 4321
"""Every host has this user, and root; both have the operator's key."""
QUICK = ("--slots", "1", "--set", "layout.join_after_s=1")
"""Options for nodes, with which new ones store data at once."""
START_TIMEOUT_S = 60
PATH = "/srv/bin:/usr/sbin:/usr/bin:/sbin:/bin"
UNSHARE = [
    "unshare",
    "--net",
    "--mount",
    "--uts",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
]

_SET_UP = """
set -e
name=$2 python=$3 closed=$4
mount --bind "$1" /srv
shift 4
case $python in /opt/*)
    (umask 022; mkdir -p "/srv$python")
    mount --bind "$python" "/srv$python"
esac
if [ -n "$closed" ]; then
    # An empty folder covers it, in these mounts only. The shell stays in the covered one.
    cd "$closed"
    mount -t tmpfs -o mode=755 tmpfs "$closed"
    for kept; do
        (umask 022; mkdir -p "$closed/$kept")
        mount --no-canonicalize --bind "./$kept" "$closed/$kept"
    done
    cd /
fi
cp -a /etc/alternatives /etc/ld.so.cache /srv/etc || true
mount --bind /srv/etc /etc
for folder in opt var/lib usr/local/bin run; do
    mkdir -p /srv/$folder
    mount --rbind /srv/$folder /$folder
done
hostname "$name"
ip link set lo up
mkdir -p /run/sshd
touch /srv/ready
read -r _
"""
_SSHD = """
HostKey /srv/host_key
AuthorizedKeysFile /srv/authorized_keys
StrictModes no
UsePAM no
KexAlgorithms curve25519-sha256
PidFile none
SetEnv PATH={path}
"""
"""The default key exchange is far slower."""
_SUDO = """#!/usr/bin/python3 -IS
import os, shlex, sys
login = ["-i", "/srv/sudo_key", "-o", "UserKnownHostsFile=/srv/sudo_hosts", "root@localhost"]
os.execvp("ssh", ["ssh", *login, shlex.join(sys.argv[2:])])
"""
"""Stands in for `sudo -n`, by a login at the host's own sshd."""


class Machine:
    """Namespaces that last until `close`. Its `/srv` is `folder` here, with the homes in it.

    `covered` is a folder that is empty there, and then what remains of it, by relative paths.
    Without `has_python`, its only Python is that of the system.
    """

    def __init__(self, folder, name, address, covered=("",), *, has_python=True):
        self.folder, self.name, self.address = folder, name, address
        for inner in ("bin", "etc/systemd/system", "root/.ssh", USER):
            (folder / inner).mkdir(parents=True)
        os.chown(folder / USER, UID, UID)
        (folder / "etc/passwd").write_text(
            f"root:*:0:0::/srv/root:/bin/sh\n{USER}:*:{UID}:{UID}::/srv/{USER}:/bin/sh\n"
            "sshd:*:999:65534::/run/sshd:/bin/false\n"
        )
        (folder / "etc/group").write_text(f"root:x:0:\n{USER}:x:{UID}:\n")
        (folder / "etc/nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (folder / "etc/pip.conf").write_text("[global]\nno-index=1\nfind-links=/srv/wheels\n")
        names = "".join(f"10.77.0.{number + 1} node{number}\n" for number in range(1, 10))
        (folder / "etc/hosts").write_text(f"127.0.0.1 localhost\n{names}")
        python = Path(sys.executable).resolve()
        if has_python:
            (folder / f"bin/python{PYTHON}").symlink_to(python)
        arguments = [folder, name, python.parents[1] if has_python else "", *covered]
        self._started = []
        self._holder = subprocess.Popen(
            [*UNSHARE, "sh", "-c", _SET_UP, "sh", *arguments], stdin=subprocess.PIPE
        )
        until(lambda: (folder / "ready").exists() or self._holder.poll() is not None)
        assert self._holder.poll() is None
        pid = self._holder.pid
        self.pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())

    def command(self, *words, **variables):
        """The command line that runs a program there, as root and in a clean environment."""
        variables = {"PATH": PATH, "HOME": "/srv/root", "LANG": "C.UTF-8", **variables}
        enter = ["nsenter", "--target", str(self.pid), "--net", "--mount", "--uts", "--pid"]
        return [*enter, "env", "-i", *(f"{k}={v}" for k, v in variables.items()), *map(str, words)]

    def run(self, *words, check=True, **variables):
        """Run a program there to its end."""
        done = subprocess.run(
            self.command(*words, **variables),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        assert not (check and done.returncode), done.stdout + done.stderr
        return done

    def start(self, *words, **variables):
        """Start a program there, which ends with the machine."""
        command = self.command(*words, **variables)
        self._started.append(subprocess.Popen(command, stdin=subprocess.DEVNULL))

    def script(self, name, text):
        """Put a program on its PATH."""
        (self.folder / "bin" / name).write_text(text)
        (self.folder / "bin" / name).chmod(0o755)

    def close(self):
        self._holder.communicate()  # its first process ends, and the kernel ends all others
        for process in self._started:
            process.wait()


class Network:
    """The operator's machine, `10.77.0.1`, and its hosts `node1` at `10.77.0.2` and so on.

    Attributes:
        key: The operator's private key, as a path on the operator's machine.
    """

    def __init__(self, folder):
        self._folder, self.hosts = folder, []
        self.operator = Machine(folder / "operator", "operator", "10.77.0.1")
        self.key = "/srv/root/.ssh/id_ed25519"
        _make_key(self.operator.folder / "root/.ssh/id_ed25519")
        self.known_hosts = self.operator.folder / "root/.ssh/known_hosts"
        self.known_hosts.touch()
        bridge = "ip link add lan type bridge; ip addr add 10.77.0.1/24 dev lan; ip link set lan up"
        self.operator.run("sh", "-ec", bridge)

    def add_host(self, *, known=True, systemd=False, sudo=False, has_python=True):
        """Another host. It has `fingerprint`; the operator's ssh has its key if `known`."""
        name = f"node{len(self.hosts) + 1}"
        address = f"10.77.0.{len(self.hosts) + 2}"
        host = Machine(self._folder / name, name, address, _way_to_python(), has_python=has_python)
        self.hosts.append(host)
        key = _make_key(host.folder / "host_key")
        listed = subprocess.check_output(["ssh-keygen", "-lf", host.folder / "host_key"], text=True)
        host.fingerprint = listed.split()[1]
        if known:
            with self.known_hosts.open("a") as file:
                file.write(f"{name},{host.address} {key}")
        shutil.copy(
            self.operator.folder / "root/.ssh/id_ed25519.pub", host.folder / "authorized_keys"
        )
        (host.folder / "sshd_config").write_text(_SSHD.format(path=PATH))
        for program in ("systemctl", "loginctl", "journalctl"):
            fake = Path(__file__).with_name("fake_systemd.py").read_text()
            text = f"#!/usr/bin/python3 -IS\n{fake}" if systemd else "#!/bin/sh\nexit 1\n"
            host.script(program, text)
        host.script("sudo", "#!/bin/sh\necho 'sudo: a password is required' >&2; exit 1\n")
        if sudo:
            shutil.copy(self.operator.folder / "root/.ssh/id_ed25519", host.folder / "sudo_key")
            os.chown(host.folder / "sudo_key", UID, UID)
            (host.folder / "sudo_hosts").write_text(f"localhost {key}")
            host.script("sudo", _SUDO)
        # The operator's machine has its own process ids, so the cable is made from here.
        ends = [name, "netns", str(self.operator.pid), "type", "veth", "peer", "eth0"]
        enter = ["nsenter", "--target", str(self.operator.pid), "--net"]
        subprocess.run([*enter, "ip", "link", "add", *ends, "netns", str(host.pid)], check=True)
        self.operator.run("ip", "link", "set", name, "master", "lan", "up")
        host.run("sh", "-ec", f"ip addr add {host.address}/24 dev eth0; ip link set eth0 up")
        host.run("/usr/sbin/sshd", "-f", "/srv/sshd_config", "-E", "/srv/sshd.log")
        until(lambda: "listening" in (host.folder / "sshd.log").read_text())
        return host

    def peerdisco(self, *words, check=True, **variables):
        """Run the command on the operator's machine."""
        return self.operator.run(
            sys.executable, "-m", "peerdisco", *words, check=check, **variables
        )

    def close(self):
        for machine in (*self.hosts, self.operator):
            machine.close()


@contextmanager
def network(folder):
    """A network without hosts, in an empty folder that is deleted. Skips where none can be made."""
    for program in ("ssh", "/usr/sbin/sshd", "ip", "ps", "unshare", "nsenter"):
        if shutil.which(program) is None:
            pytest.skip(f"needs {program}")
    if os.geteuid() or subprocess.run([*UNSHARE, "true"], capture_output=True).returncode:
        pytest.skip("this machine does not let this user make namespaces with several users")
    if any(one.startswith(("/opt/", "/srv/", "/var/lib/")) for one in (sys.prefix, __file__)):
        pytest.skip("needs a checkout outside /opt, /srv and /var/lib, which the hosts replace")
    made = Network(folder)
    try:
        yield made
    finally:
        made.close()
        shutil.rmtree(folder)


def until(condition, timeout_s=START_TIMEOUT_S, pause_s=0.05):
    """The first true value of a function."""
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        assert time.monotonic() < deadline
        time.sleep(pause_s)
    return value


def _way_to_python():
    """What to cover so that all users can run a Python that is in a closed home, as pyenv's."""
    program = Path(sys.executable).resolve()
    closed = [one for one in program.parents if not one.stat().st_mode & stat.S_IXOTH]
    if not closed:
        return ("",)
    top, prefixes = closed[-1], {Path(one).resolve() for one in (sys.base_prefix, sys.prefix)}
    return top, *(one.relative_to(top) for one in sorted(prefixes) if one.is_relative_to(top))


def _make_key(path):
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True)
    return path.with_name(f"{path.name}.pub").read_text()
