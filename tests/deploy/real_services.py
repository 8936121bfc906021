"""`make test-deployments`: the Dockerfile under buildah, the script under Slurm, a bare host.

They need root, mmdebstrap, buildah and some gigabytes, so no other target collects this file.
"""

import json
import re
import shlex
import shutil
import sys

import pytest

from peerdisco.jobpack import PYTHON
from tests import conda_python
from tests.deploy import debian
from tests.deploy.dockerfiles import instructions
from tests.wheels import build_wheel

pytestmark = pytest.mark.timeout(1800)

# Debian with conda-forge's Python stands in for the two official base images.
IMAGE = """
mount -t tmpfs tmpfs /sys/fs/cgroup
for folder in /run /var/lib /var/tmp /var/cache; do mount -t tmpfs tmpfs $folder; done
b() { buildah --root "$PWD/images" --runroot "$PWD/run" --storage-driver vfs "$@"; }
base() {
    made=$(b from scratch)
    unpack "$1" "$(b mount "$made")"
    add_python "$(b mount "$made")"
    b config --env PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$made"
    b commit --quiet --rm "$made" "$2" >&2
}
base "$FULL" "python:$PYTHON"
base "$SLIM" "python:$PYTHON-slim"
b bud --pull-never --isolation chroot --format docker --build-arg "WITH=tiny==1.0" --tag node \\
    --build-arg "PYTHON=$PYTHON" --ignorefile "$SOURCE/deploy/docker/Dockerfile.dockerignore" \\
    --file "$SOURCE/deploy/docker/Dockerfile" "$SOURCE" >&2
b run --isolation chroot "$(b from --pull-never node)" -- bash -euc "$INSIDE"
"""
IN_THE_IMAGE = """
{entrypoint} --slots 1 >&2 &
node=$!
await {health} >&2
echo "user $(id -un)"
python -c 'import peerdisco.native as one; print("lacks", repr(one.missing or ""))'
python -c 'import peerdisco, tiny; print(*peerdisco.map(lambda _: tiny.__version__, [0]))'
python -c 'from peerdisco.host.installer import own_installer; print(own_installer())'
python -c 'import openpyxl, psycopg, xlrd'
python -c 'import peerdisco; print(*peerdisco.map(
    lambda name: __import__(name).__version__, ["brought"], packages=["brought"]))'
cd "$(mktemp -d)"
for example in {examples}; do
    printf %s "$example" >example.py
    python example.py >&2
done
kill $node
wait $node
echo stopped
"""

SLURM = """
unpack "$FULL" root
add_python root
equip root
mkdir root/source
mount --bind -o ro "$SOURCE" root/source
install -d -m 1777 root/scratch
chroot root bash -euxc "$INSIDE"
"""
UNDER_SLURM = """
trap 'tail -n 30 /home/ada/*.out /var/log/slurm/* >&2' EXIT
printf '127.0.0.1 localhost\\n10.78.0.1 box\\n' >/etc/hosts
mkdir /tmp/source
cp -r /source/{LICENSE,README.md,pyproject.toml,common,dht_storage,election,gossip} /tmp/source
cp -r /source/{peerdisco,simulations,webui} /tmp/source
PATH=/usr/local/bin:$PATH
python -m venv /opt/peerdisco
/opt/peerdisco/bin/pip install --quiet /tmp/source >&2

echo CgroupPlugin=disabled >/etc/slurm/cgroup.conf
cat >/etc/slurm/slurm.conf <<END
ClusterName=test
SlurmctldHost=box
SlurmUser=slurm
StateSaveLocation=/var/lib/slurm/slurmctld
SlurmdSpoolDir=/var/lib/slurm/slurmd
SlurmctldLogFile=/var/log/slurm/slurmctld.log
SlurmdLogFile=/var/log/slurm/slurmd.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
SlurmdParameters=config_overrides
NodeName=box CPUs=1 RealMemory=1000
PartitionName=all Nodes=box Default=YES
END
install -d -o munge /run/munge
runuser -u munge munged
slurmctld
slurmd
useradd --create-home ada
cd /home/ada
ada() { runuser -u ada -- env HOME=/home/ada "PATH=/opt/peerdisco/bin:$PATH" TMPDIR=/scratch "$@"; }

ada peerdisco --name lasting --listen 10.78.0.1:9990 >lasting.out 2>&1 &
await grep -q 'runs in a cluster' lasting.out
ada peerdisco token join >join
ada peerdisco nodes pause lasting >&2
lend() { ada sbatch --parsable "$@" /source/deploy/slurm/node.sbatch join --http 127.0.0.1:9989; }
has_ended() { [ -z "$(squeue --noheader)" ]; }
outcome() {
    await has_ended
    echo "$(scontrol show job "$1" | grep -o 'JobState=[A-Z]*') leaves [$(ls /scratch)]"
}

job=$(lend)
ada timeout 180 python -c '
import os, peerdisco
print("runs in Slurm job", *peerdisco.map(lambda name: os.getenv(name), ["SLURM_JOB_ID"]))'
scancel "$job"
outcome "$job"

job=$(lend --time=1)
outcome "$job"
grep -o 'reason=time_is_up' "slurm-$job.out"
"""

# The host has neither pip nor an index. The operator shares its network, but not its files.
BARE_HOST = """
unpack "$BARE" root
rm -r root/wheels
equip root
ssh-keygen -q -t ed25519 -N '' -f key
chroot root useradd --create-home --password '*' ada
install -D -m 644 key.pub root/home/ada/.ssh/authorized_keys
mkdir -p root/run/sshd
chroot root /usr/sbin/sshd
echo "10.78.0.1 $(cat root/etc/ssh/ssh_host_ed25519_key.pub)" >known
echo KEY=hush >variables
printf 'no-index = true\\nfind-links = ["%s"]\\n' "$WHEELS" >uv.toml
UV_CONFIG_FILE=uv.toml "$OPERATOR" -m peerdisco deploy ada@10.78.0.1 -i key --known-hosts known \\
    --python-archive "$PYTHON_ARCHIVE" --extras none --with tiny --env-file variables >&2
chroot root runuser -u ada -- /home/ada/.local/share/peerdisco/current/bin/python -c '
import os, peerdisco, sys, tiny
print(*peerdisco.map(lambda _: f"{sys.version[:4]} {tiny.__version__} {os.getenv("KEY")}", [0]))'
"""


@pytest.fixture(scope="module")
def variables(tmp_path_factory):
    wheels = debian.wheels(tmp_path_factory.mktemp("wheels"))
    build_wheel(wheels, "tiny", "1.0")
    build_wheel(wheels, "brought", "2.0")
    return {
        "FULL": debian.root_archive(debian.FULL),
        "SLIM": debian.root_archive(debian.SLIM),
        "BARE": debian.root_archive(debian.BARE),
        "OPERATOR": sys.executable,
        "PYTHON": PYTHON,
        "PYTHON_ARCHIVE": conda_python.make_archive(),
        "SOURCE": debian.REPOSITORY,
        "WHEELS": wheels,
    }


@pytest.fixture
def folder(tmp_path):
    yield tmp_path
    shutil.rmtree(tmp_path)


def test_the_image_is_built_runs_the_readme_as_its_user_and_stops(variables, folder):
    """There is no network, so a local wheel replaces the examples that bring their libraries."""
    readme = (debian.REPOSITORY / "README.md").read_text(encoding="utf-8")
    blocks = re.findall(r"^```python\n(.*?)^```", readme, re.DOTALL | re.MULTILINE)
    examples = [block for block in blocks if "packages=" not in block]
    assert examples
    inside = IN_THE_IMAGE.format(
        examples=shlex.join(examples),
        entrypoint=shlex.join(json.loads(instructions("ENTRYPOINT")[0])),
        health=shlex.join(json.loads(instructions("HEALTHCHECK")[0].partition("CMD")[2])),
    )
    said = debian.run_isolated(IMAGE, folder, INSIDE=debian.AWAIT + inside, **variables)
    advice = "in its image, as root: /opt/peerdisco/bin/python -m pip install"
    assert ["user peerdisco", "lacks ''", "1.0", advice, "2.0", "stopped"] == said.splitlines()


def test_a_slurm_node_leaves_the_cluster_when_cancelled_or_near_its_time_limit(variables, folder):
    said = debian.run_isolated(SLURM, folder, INSIDE=debian.AWAIT + UNDER_SLURM, **variables)
    assert [
        "runs in Slurm job 1",
        "JobState=CANCELLED leaves []",
        "JobState=COMPLETED leaves []",
        "reason=time_is_up",
    ] == said.splitlines()


def test_a_host_with_an_old_python_and_no_index_gets_everything_from_here(variables, folder):
    assert f"{PYTHON} 1.0 hush\n" == debian.run_isolated(BARE_HOST, folder, **variables)
