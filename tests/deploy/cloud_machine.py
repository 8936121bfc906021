"""A Debian cloud image in QEMU, on the bridge of a `Network`, which leads nowhere else.

Its cloud-init knows only the NoCloud data source, and reads the user data from a local disk. Its
pip and apt know only a web server on the bridge.
"""

import json
import subprocess
import sys
import time
import uuid

from tests import conda_python
from tests.deploy import debian
from tests.deploy.machines import NETWORK
from tests.deploy.virtual_machine import SUITE
from tests.wheels import build_wheel

PACKAGES = ("linux-image-cloud-amd64", "systemd-sysv", "udev", "dbus", "iproute2", "procps")
PACKAGES += ("openssh-server", "cloud-init", "ifupdown", "e2fsprogs", "sudo")
PACKAGES += ("git", "gcc", "python3-dev")  # Emulation would take too long to install these.
HUB = f"{NETWORK}.254"
FILES = f"http://{HUB}"
WAIT_S = 1800

_IMAGE = r"""
mkdir root
tar -C root --numeric-owner -xf "$ARCHIVE"
mkdir -p root/dev
ssh-keygen -q -t ed25519 -N '' -f key
echo "* $(cat root/etc/ssh/ssh_host_ed25519_key.pub)" >known
: >root/etc/resolv.conf
echo 127.0.0.1 localhost >root/etc/hosts
echo '/dev/nvme0n1 / ext4 defaults 0 0' >root/etc/fstab
printf 'source /etc/network/interfaces.d/*\n' >root/etc/network/interfaces
cat >root/etc/cloud/cloud.cfg.d/99-test.cfg <<END
datasource_list: [NoCloud]
apt: {preserve_sources_list: true}
manage_etc_hosts: localhost
locale: "false"
ssh_deletekeys: false
ssh_genkeytypes: [ed25519]
END
# As in Debian's own cloud images, python3-venv is not installed.
mv root/debs files/debs
for file in files/debs/*.deb; do
    dpkg-deb --field "$file"
    echo "Filename: ${file##*/}"
    echo "Size: $(stat -c %s "$file")"
    printf 'SHA256: %.64s\n\n' "$(sha256sum "$file")"
done >files/debs/Packages
echo "deb [trusted=yes] $FILES/debs ./" >root/etc/apt/sources.list
printf '[global]\nno-index=1\nfind-links=%s/wheels/\ntrusted-host=%s\n' "$FILES" "$HUB" \
    >root/etc/pip.conf
mkdir root/etc/uv
echo "python-downloads-json-url = '$FILES/downloads.json'" >root/etc/uv/uv.toml
systemctl --root root mask timers.target getty.target e2scrub_reap systemd-logind
sed -i /pam_systemd/d root/etc/pam.d/common-session
rm root/boot/initrd.img-*
mv root/boot/vmlinuz-* kernel
mke2fs -q -t ext4 -d root image 6G
rm -r root
"""


class Image:
    """The image, and the files that its machines can download: Python, wheels and a repository."""

    def __init__(self, folder):
        self.folder = folder
        (wheels := folder / "files/wheels").mkdir(parents=True)
        archive = debian.root_archive(PACKAGES, SUITE, downloads=("python3-venv", "curl"))
        debian.run_isolated(_IMAGE, folder, ARCHIVE=archive, FILES=FILES, HUB=HUB)
        debian.wheels(wheels)
        build_wheel(wheels, "tiny", "1.0")
        pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation"]
        subprocess.run([*pip, "-w", folder / "files", debian.REPOSITORY], check=True)
        (wheel,) = folder.glob("files/peerdisco-*.whl")
        self.wheel = f"{FILES}/{wheel.name}"
        (folder / "files/python.tar.gz").symlink_to(conda_python.make_archive())
        self.python = f"{FILES}/python.tar.gz"
        downloads = json.dumps(conda_python.describe_download(self.python))
        (folder / "files/downloads.json").write_text(downloads)
        self.commit = f"git+{FILES}/source.git@{self._publish_commit()}"

    def _publish_commit(self):
        """Commit the checkout's current files to a new repository, and return the hash."""
        git = ["git", f"--git-dir={self.folder}/files/source.git"]
        subprocess.run([*git, "init", "--quiet", "--bare"], check=True)
        git += ["--work-tree=.", "-c", "user.name=test", "-c", "user.email=test@example.org"]
        for words in ("add --all", "commit --quiet -m test", "repack -adq", "update-server-info"):
            subprocess.run([*git, *words.split()], cwd=debian.REPOSITORY, check=True)
        return subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()

    def serve(self, network):
        """Start the web server on the network's bridge, and return its process."""
        words = [sys.executable, "-m", "http.server", "--bind", HUB, "-d", self.folder / "files"]
        return subprocess.Popen([*network.enter, *words, "80"], stderr=subprocess.DEVNULL)


class CloudMachine:
    """A new machine from the image. A volume is a file whose name is the volume's ID."""

    def __init__(self, image, network, name, address, user_data):
        self.address = address
        self._image = image
        self._network = network
        self._qemu = None
        self._folder = network.root / str(uuid.uuid4())
        (seed := self._folder / "seed").mkdir(parents=True)
        key = (image.folder / "key.pub").read_text().strip()
        about = {"instance-id": self._folder.name, "local-hostname": name, "public-keys": [key]}
        subnet = {"type": "static", "address": f"{address}/24", "gateway": HUB}
        card = {"type": "physical", "name": "eth0", "subnets": [subnet]}
        (seed / "meta-data").write_text(json.dumps(about))
        (seed / "network-config").write_text(json.dumps({"version": 1, "config": [card]}))
        (seed / "user-data").write_text(user_data)
        self._tap = f"tap{self._folder.name[:8]}"
        script = f"""
            xorriso -as mkisofs -quiet -V cidata -rock -o seed.iso seed
            cp --sparse=always {image.folder}/image disk
        """
        subprocess.run(["sh", "-ec", script], cwd=self._folder, check=True)
        script = f"ip tuntap add {self._tap} mode tap && ip link set {self._tap} master hub up"
        subprocess.run([*network.enter, "sh", "-c", script], check=True)

    def boot(self, *volumes):
        """Switch the machine on, and wait for ssh."""
        folder = self._folder
        words = ["qemu-system-x86_64", "-accel", "tcg", "-cpu", "qemu64,+rdrand", "-m", "2048"]
        words += ["-nodefaults", "-display", "none", "-serial", f"file:{folder}/console"]
        options = "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet mitigations=off tsc=reliable"
        options += " cryptomgr.notests net.ifnames=0 systemd.default_device_timeout_sec=600"
        options += " no_timer_check"  # On a busy host, the kernel's test of its timer would panic.
        words += ["-kernel", self._image.folder / "kernel", "-append", options, "-monitor", "stdio"]
        words += ["-drive", f"id=disk,file={folder}/disk,format=raw,if=none,cache=unsafe"]
        words += ["-device", "nvme,drive=disk,serial=disk"]
        words += ["-drive", f"file={folder}/seed.iso,format=raw,if=virtio,readonly=on"]
        mac = f"52:54:00:00:00:{int(self.address.split('.')[-1]):02x}"
        words += [
            "-nic",
            f"tap,model=virtio-net-pci,mac={mac},ifname={self._tap},script=no,downscript=no",
        ]
        words += ["-device", "virtio-scsi-pci"]
        for volume in volumes:
            drive, device = _volume_options(volume, "scsi-hd")
            words += ["-drive", drive, "-device", device]
        self._qemu = subprocess.Popen(
            [*self._network.enter, *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            text=True,
        )
        self.wait_for("true")

    def attach(self, volume):
        """Attach a volume as a virtio disk, whose ID is shorter than those of the SCSI disks."""
        drive, device = _volume_options(volume, "virtio-blk-pci")
        print(f"drive_add 0 {drive}\ndevice_add {device}", file=self._qemu.stdin, flush=True)

    def run(self, command):
        """Run a shell command as root, and return the completed process."""
        words = ["ssh", "-F", "/dev/null", "-i", self._image.folder / "key", "-oBatchMode=yes"]
        words += [f"-oUserKnownHostsFile={self._image.folder}/known", "-oConnectTimeout=60"]
        return subprocess.run(
            [*self._network.enter, *words, f"debian@{self.address}", "sudo", "bash", "-e"],
            input=command,
            capture_output=True,
            text=True,
            check=False,
        )

    def shell(self, command):
        done = self.run(command)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def wait_for(self, command):
        """Repeat a command until it succeeds."""
        deadline = time.monotonic() + WAIT_S
        while self.run(command).returncode:
            is_late = time.monotonic() > deadline
            assert self._qemu.poll() is None and not is_late, self._console()  # noqa: PT018
            time.sleep(10)

    def wait_for_cloud_init(self):
        """Return the errors that cloud-init reports for this boot."""
        self.wait_for("test -e /run/cloud-init/result.json")
        result = json.loads(self.shell("cat /run/cloud-init/result.json"))["v1"]
        assert "NoCloud" in result["datasource"]
        return result["errors"] and [*result["errors"], self._console()]

    def _console(self):
        return (self._folder / "console").read_text(errors="replace")[-4000:]

    def shut_down(self):
        self.run("systemctl --no-block poweroff")
        self._qemu.wait(WAIT_S)
        self.cut_power()

    def cut_power(self):
        if self._qemu is not None:
            self._qemu.kill()
            self._qemu.communicate()
            self._qemu = None

    def close(self):
        self.cut_power()
        (self._folder / "disk").unlink(missing_ok=True)


def _volume_options(volume, driver):
    name = f"v{volume.name[:8]}"
    drive = f"id={name},file={volume},format=raw,if=none,cache=unsafe"
    return drive, f"{driver},drive={name},serial={volume.name}"
