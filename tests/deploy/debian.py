"""Root file systems of Debian, from this machine's mirror, and shell scripts that run beside them.

Only the downloads reach the network. The archives stay in `build/`, which `make clean` deletes.
"""

import hashlib
import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from peerdisco.deploy.build import Build
from tests.deploy.dockerfiles import image_extras
from tests.ssh_hosts import UNSHARE

REPOSITORY = Path(__file__).parents[2]
KEPT = REPOSITORY / "build/deployments"
SUITE = "trixie"
BARE = ("openssh-server", "python3")
SLIM = ("curl", "tini", "passwd")
FULL = (*SLIM, "gcc", "libc6-dev", "slurmctld", "slurmd", "slurm-client", "munge", "procps")

AWAIT = """
await() {
    local end=$((SECONDS + 150))
    until "$@"; do [ $SECONDS -lt $end ] && sleep 1 || return 1; done
}
"""
"""A function of the shell: repeats a command until it succeeds."""
_PRELUDE = """
hostname box
ip link set lo up
ip link add lan type bridge
ip address add 10.78.0.1/24 dev lan
ip link set lan up
unpack() {
    mkdir -p "$2"
    tar -C "$2" --numeric-owner -xf "$1"
    cp -rL "$WHEELS" "$2/wheels"
    chmod -R a+rX "$2/wheels"
    printf '[global]\\nno-index=1\\nfind-links=/wheels\\n' >"$2/etc/pip.conf"
}
add_python() {
    tar -C "$1/usr/local" --strip-components 1 -xf "$PYTHON_ARCHIVE"
}
equip() {
    mount -t proc proc "$1/proc"
    mount -t sysfs -o ro sysfs "$1/sys"
    install -d "$1/dev"
    install -d -m 1777 "$1/dev/shm"
    ln -s /proc/self/fd "$1/dev/fd"
    for name in null zero random urandom; do
        touch "$1/dev/$name"
        mount --bind /dev/$name "$1/dev/$name"
    done
}
"""
_DOWNLOAD = (
    'mkdir -p "$1/debs/partial" && APT_CONFIG=$MMDEBSTRAP_APT_CONFIG '
    'apt-get install --yes --download-only -o "Dir::Cache::archives=$1/debs"'
)


def root_archive(packages, suite=SUITE, downloads=()):
    """A tar file of a system with these packages, whose apt knows no mirror.

    The `downloads` and what they need are not installed, but are files in `/debs`.
    """
    name = hashlib.sha256(" ".join((*packages, *downloads)).encode()).hexdigest()[:8]
    archive = KEPT / f"{suite}-{name}.tar"
    if not archive.exists():
        KEPT.mkdir(parents=True, exist_ok=True)
        listed = ("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian")
        mirrors = subprocess.check_output(listed, text=True).split()
        assert mirrors, "this machine's apt knows no mirror of Debian: run `apt-get update`"
        with tempfile.TemporaryDirectory(dir=KEPT) as scratch:
            settings, part = Path(scratch, "apt.conf"), Path(scratch, "root.tar")
            settings.write_bytes(subprocess.check_output(["apt-config", "dump", "Acquire"]))
            forget = 'cd "$1/etc/apt" && rm apt.conf.d/99mmdebstrap && : >sources.list'
            words = [one for one in UNSHARE if one != "--net"]
            words += ["mmdebstrap", "--variant=apt", f"--include={','.join(packages)}"]
            if downloads:
                words.append(f"--customize-hook={_DOWNLOAD} {' '.join(downloads)}")
            words += [f"--aptopt={settings}", f"--customize-hook={forget}", "--skip=output/dev"]
            subprocess.run([*words, suite, part, mirrors[0]], check=True, stdin=subprocess.DEVNULL)
            os.replace(part, archive)
    return archive


def wheels(folder):
    """Fetch all that pip needs to install peerdisco with the image's extras on such a system."""
    about = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
    with tempfile.TemporaryDirectory() as scratch:
        build = Build(image_extras(), Path(scratch))
    wanted = build.pins + build.requirements + about["build-system"]["requires"]
    pip = [sys.executable, "-m", "pip", "download", "--quiet", "--only-binary", ":all:"]
    subprocess.run([*pip, "--dest", folder, *wanted], check=True)
    return folder


def run_isolated(script, folder, **variables):
    """What a script prints in a folder, with mounts, processes and a network of its own."""
    done = subprocess.run(
        [*UNSHARE, "bash", "-euxo", "pipefail", "-c", _PRELUDE + script],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        cwd=folder,
        env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": folder, **variables},
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
