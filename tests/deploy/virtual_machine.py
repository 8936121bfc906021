"""Debian with its own kernel and systemd, emulated by QEMU, with a node that `deploy` installs.

Its only network is two ports that are forwarded on loopback: ssh, and the node's client port.
"""

import os
import shutil
import subprocess
import sys
import time
from contextlib import suppress

from peerdisco import PeerdiscoError, connect
from peerdisco.host.free_ports import free_ports
from tests import conda_python
from tests.deploy import debian
from tests.wheels import build_wheel

SUITE = "bookworm"
PACKAGES = ("linux-image-cloud-amd64", "systemd-sysv", "udev", "dbus", "iproute2", "procps")
PACKAGES += ("openssh-server", "python3-venv", "libeatmydata1")
BOOT_S_MAX = 900
SSH_S_MAX = 240
"""The time after which a machine that does not answer ssh is restarted."""

_IMAGE = r"""
mkdir root
tar -C root --numeric-owner -xf "$ARCHIVE"
mkdir -p root/dev
ssh-keygen -q -t ed25519 -N '' -f key
install -D -m 600 key.pub root/root/.ssh/authorized_keys
echo "[127.0.0.1]:$SSH $(cat root/etc/ssh/ssh_host_ed25519_key.pub)" >known
echo guest >root/etc/hostname
echo 127.0.0.1 localhost guest >root/etc/hosts
cat >root/etc/systemd/system/lan.service <<END
[Service]
Type=oneshot
ExecStart=modprobe -a virtio_pci virtio_net
ExecStart=ip address add 10.0.2.15/24 dev eth0
ExecStart=ip link set eth0 up
[Install]
WantedBy=multi-user.target
END
systemctl --root root enable lan
# In emulation, each of these costs seconds of every boot. The disk's driver needs no initrd.
systemctl --root root mask timers.target getty.target modprobe@.service e2scrub_reap \
    systemd-udevd{,-control.socket,-kernel.socket} systemd-udev-trigger systemd-{logind,sysusers}
rm root/usr/lib/systemd/system-generators/* root/boot/initrd.img-*
sed -i /pam_systemd/d root/etc/pam.d/common-session
mv root/boot/vmlinuz-* kernel
mke2fs -q -t ext4 -d root disk 6G
rm -r root
"""


class Machine:
    """One machine, whose disk is a file in a folder."""

    def __init__(self, folder):
        self._folder, self._qemu = folder, None
        self._ssh, self._http = free_ports("127.0.0.1", 2)
        self._peer = None
        archive = debian.root_archive(PACKAGES, SUITE)
        debian.run_isolated(_IMAGE, folder, ARCHIVE=archive, SSH=str(self._ssh))

    def boot(self):
        """Switch the machine on, and wait for its node, or for ssh if it has no node yet."""
        self._switch_on()
        deadline = time.monotonic() + BOOT_S_MAX
        ssh_deadline = time.monotonic() + SSH_S_MAX
        while not self._is_up():
            console = (self._folder / "console").read_text(errors="replace")[-3000:]
            assert self._qemu.poll() is None, console
            assert time.monotonic() < deadline, console + self._try_shell("journalctl -n 50")
            if time.monotonic() > ssh_deadline and not self._try_shell("hostname"):
                # The emulated system can hang while it boots. Its ssh does not depend on the node.
                print(f"The system does not answer, and is restarted. Its console:\n{console}")
                self.cut_power()
                self._switch_on()
                ssh_deadline = time.monotonic() + SSH_S_MAX
            time.sleep(1)

    def _switch_on(self):
        ports = (self._ssh, 22), (self._http, self._http)
        forwards = ",".join(f"hostfwd=tcp:127.0.0.1:{own}-:{its}" for own, its in ports)
        words = ["qemu-system-x86_64", "-accel", "tcg", "-cpu", "qemu64,+rdrand", "-m", "1536"]
        words += ["-nodefaults", "-display", "none", "-serial", "file:console"]
        options = "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet mitigations=off tsc=reliable"
        options += " no_timer_check"  # On a busy host, the kernel's test of its timer would panic.
        words += ["-kernel", "kernel", "-append", f"{options} cryptomgr.notests loglevel=7"]
        # Killing QEMU loses the guest's page cache, but not this machine's: no need to sync here.
        words += ["-drive", "id=disk,file=disk,format=raw,if=none,cache=unsafe"]
        words += ["-device", "nvme,drive=disk,serial=disk"]
        words += ["-nic", f"user,model=virtio-net-pci,restrict=on,{forwards}"]
        (self._folder / "console").touch()
        self._qemu = subprocess.Popen(words, cwd=self._folder, stdin=subprocess.DEVNULL)

    def _is_up(self):
        with suppress(PeerdiscoError):
            return bool(self.cluster().slots() if self._peer else self._try_shell("hostname"))
        return False

    def _try_shell(self, command):
        """Return what a command prints, or nothing if it fails."""
        with suppress(subprocess.CalledProcessError):
            return self.shell(command)
        return ""

    def cut_power(self):
        if self._qemu is not None:
            self._qemu.kill()
            self._qemu.wait()

    def shut_down(self):
        self.shell("systemctl --no-block poweroff")
        self._qemu.wait(BOOT_S_MAX)

    def cluster(self):
        return connect(self._peer)

    def shell(self, command):
        """What a command prints there, as root."""
        words = ["ssh", "-F", "/dev/null", "-i", "key", "-p", str(self._ssh)]
        words += ["-oUserKnownHostsFile=known", "-oBatchMode=yes", "-oConnectTimeout=30"]
        done = subprocess.run(
            [*words, "root@127.0.0.1", command],
            cwd=self._folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=True,
        )
        return done.stdout.strip()

    def deploy(self):
        """Install a node with the library `tiny`, and the variable KEY."""
        (wheels := self._folder / "wheels").mkdir()
        build_wheel(wheels, "tiny", "1.0")
        (self._folder / "variables").write_text("KEY=hush\n")
        (self._folder / "uv.toml").write_text(f'find-links = ["{wheels}"]\n')
        words = [sys.executable, "-m", "peerdisco", "deploy", f"root@127.0.0.1:{self._ssh}"]
        words += ["-i", "key", "--known-hosts", "known", "--extras", "none", "--with", "tiny"]
        words += ["--python-archive", conda_python.make_archive()]
        words += ["--env-file", "variables", "--", "--advertise", "127.0.0.1"]
        words += ["--http", f"0.0.0.0:{self._http}", "--slots", "1"]
        variables = {"XDG_CONFIG_HOME": str(self._folder), "UV_CONFIG_FILE": "uv.toml"}
        variables = {
            name: one for name, one in os.environ.items() if name != "PEERDISCO"
        } | variables
        subprocess.run(words, cwd=self._folder, env=variables, stdin=subprocess.DEVNULL, check=True)
        (client_string,) = self._folder.glob("peerdisco/cluster-*")
        self._peer = client_string.read_text().strip()

    def close(self):
        self.cut_power()
        shutil.rmtree(self._folder)
