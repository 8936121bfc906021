"""The recipes of docs/cloud.md, from a laptop that reaches the machines only through NAT."""

import json
import platform
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import peerdisco
from tests.deploy.private_network import boot, is_running, private_network
from tests.ssh_hosts import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.needs_extra("nft")]

COMMAND = "/usr/local/bin/peerdisco"
CONFIG = "root/.config/peerdisco/config.toml"
WORK = """
import os, peerdisco
from peerdisco.disco.core import Disco, result_iterator

data = os.urandom(20 << 20)  # This is large enough for a data transfer process.
with open("/srv/large", "wb") as file:
    file.write(data)
ddfs = peerdisco.DDFS()
ddfs.push("large", ["/srv/large"])
assert [data] == [blob.read() for blob in ddfs.pull("large")]
assert [2, 4] == list(peerdisco.map(lambda number: number * 2, [1, 2]))
job = peerdisco.Job().run(input=["raw://a"], map=lambda line, _: [(line, os.urandom(1 << 20))])
assert ["a"] == [key for key, _ in peerdisco.result_iterator(job.wait())]
assert ["a"] == [key for key, _ in result_iterator(Disco().wait(job.name))]
"""
FAILOVER = """
import os, time, peerdisco

cluster = peerdisco.connect()
cluster.status()
open("/srv/connected", "w").close()
while not os.path.exists("/srv/stopped"):
    time.sleep(0.1)
assert [2] == list(peerdisco.map(lambda number: number * 2, [1], peer=cluster))
print(cluster.session.addresses[0][0])
"""


@pytest.fixture
def cloud(tmp_path):
    with private_network(tmp_path) as made:
        yield made


def read_cluster_id(host):
    return json.loads(host.run(COMMAND, "status", "--json").stdout)["facts"]["cluster"]


def test_a_laptop_uses_a_cluster_through_its_public_addresses(cloud):
    settings = {"secret": "ab" * 32, "seeds": "node1,node2,node3"}
    hosts = first, second, _ = [cloud.add_host(**settings) for _ in range(3)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(boot, hosts))
    until(lambda: "can lose 1" in first.run(COMMAND, "status").stdout, pause_s=1)

    private = first.run(COMMAND, "token", "create").stdout.strip()
    error = cloud.peerdisco("status", PEERDISCO=private, check=False).stderr
    assert "no node responds (10.77.0." in error
    assert "peerdisco token create --address HOST" in error

    addresses = f"public1,{second.public}"
    token = first.run(COMMAND, "token", "create", "--address", addresses).stdout.strip()
    assert token.endswith(f"@public1:8989,{second.public}:8989")
    # Tokens that the laptop creates work there too.
    token = cloud.peerdisco("token", "create", PEERDISCO=token).stdout.strip()
    assert f"@public1:8989,{second.public}:8989,10.77.0." in token
    link = cloud.peerdisco("token", "create", "--web", PEERDISCO=token).stdout
    assert link.startswith(f"https://{first.public}:8989/")
    dropped = cloud.count_dropped()
    assert "can lose 1" in cloud.peerdisco("status", PEERDISCO=token).stdout
    cloud.laptop.run(sys.executable, "-c", WORK, PEERDISCO=token)
    with ThreadPoolExecutor() as pool:
        program = pool.submit(cloud.laptop.run, sys.executable, "-c", FAILOVER, PEERDISCO=token)
        until(lambda: (cloud.laptop.folder / "connected").exists() or program.done())
        first.run("systemctl", "stop", "peerdisco")
        (cloud.laptop.folder / "stopped").touch()
        assert second.public == program.result().stdout.strip()
    cloud.peerdisco("status", PEERDISCO=token)
    assert dropped == cloud.count_dropped(), "the laptop has tried a private address"

    link = cloud.peerdisco("token", "create", "--web", PEERDISCO=token).stdout.strip()
    page, _, once = link.partition("login#")
    assert f"https://{second.public}:8989/" == page
    curl = ["curl", "--silent", "--insecure", "--fail", "--cookie", "/srv/jar"]
    login = ["--cookie-jar", "/srv/jar", "--oauth2-bearer", once, "--json", "{}"]
    cloud.laptop.run(*curl, *login, f"{page}api/v1/login")
    assert "<title>Jobs" in cloud.laptop.run(*curl, f"{page}jobs").stdout
    rebound = cloud.laptop.run(*curl, "https://public2:8989/healthz", "-w%{http_code}", check=False)
    assert "403" == rebound.stdout


def test_a_cluster_starts_from_one_machine_and_never_from_user_data(cloud):
    first = cloud.add_host(join="later", options="--zone b")
    early = cloud.peerdisco("deploy", f"root@{first.public}", check=False)
    assert "cloud-init has not finished" in early.stderr

    assert "run `peerdisco deploy" in boot(first).stdout
    boot(first)
    assert not is_running(first)
    assert not list(first.folder.glob("var/lib/peerdisco/*"))

    # The cloud's firewall lets only ssh through at first.
    rules = "type filter hook forward priority 0; tcp dport 8989 drop;"
    cloud.router.run("nft", f"table ip closed {{ chain clients {{ {rules} }}; }}")
    error = cloud.peerdisco("deploy", f"root@{first.public}", check=False).stderr
    assert f"no node responds ({first.public}:8989: timed out" in error
    assert "Open that port" in error
    cloud.router.run("nft", "delete table ip closed")
    done = cloud.peerdisco("deploy", f"root@{first.public}")
    assert "keeps the build first-boot" in done.stderr
    assert f"@{first.public}:8989" in (cloud.laptop.folder / CONFIG).read_text()
    assert ["b"] == [node["zone"] for node in json.loads(cloud.peerdisco("nodes", "--json").stdout)]
    cluster = read_cluster_id(first)
    assert "runs already" in cloud.peerdisco("deploy", f"root@{first.public}").stderr

    # A machine that cannot join must not fall back to a cluster of its own.
    second = cloud.add_host(join="later")
    boot(second)
    failed = cloud.peerdisco(
        "deploy", f"root@{second.public}", "--", "--http", "10.9.9.9", check=False
    )
    assert "No node runs there" in failed.stderr
    assert not is_running(second)
    cloud.peerdisco("deploy", f"root@{second.public}")
    third = cloud.add_host(join=cloud.peerdisco("token", "join").stdout.strip())
    boot(third)
    assert cluster == read_cluster_id(second) == read_cluster_id(third)

    # The first machine is rebuilt from its user data: first with its volume, and then without.
    for has_volume in (True, False):
        first.run("systemctl", "stop", "peerdisco")
        shutil.rmtree(first.folder / "opt/peerdisco")
        first.run("sh", "-c", "rm /etc/peerdisco/*.finished /etc/systemd/system/peerdisco.service")
        if not has_volume:
            shutil.rmtree(first.folder / "var/lib/peerdisco")
        boot(first)
        assert has_volume == is_running(first)
        cloud.peerdisco("deploy", f"root@{first.public}")
        assert cluster == read_cluster_id(first)


def test_a_host_compiles_the_module_that_it_cannot_load(cloud):
    """The laptop's module is for another system, as on a Mac."""
    with_compiler, without = hosts = [cloud.add_host(join="later") for _ in range(2)]
    for host in hosts:
        (host.folder / "etc/peerdisco/first-boot.conf").unlink()
    for name in ("cc", "gcc", f"{platform.machine()}-linux-gnu-gcc"):
        without.script(name, "#!/bin/sh\nexit 1\n")
    copy = cloud.laptop.folder / "mac/peerdisco"
    shutil.copytree(Path(peerdisco.__file__).parent, copy)
    (copy / "native/loops.abi3.so").write_bytes(b"\xcf\xfa\xed\xfe" + bytes(1000))
    names = [f"root@{host.public}" for host in hosts]
    done = cloud.peerdisco("deploy", *names, "--extras", "none", PYTHONPATH="/srv/mac")
    (notice,) = [line for line in done.stderr.splitlines() if "compiled module" in line]
    assert notice.startswith(names[1])
    assert "Install a C compiler" in notice
    about = json.loads(with_compiler.run(COMMAND, "version", "--json").stdout)
    assert "" == about["native_missing"]
