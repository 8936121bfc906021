"""The files in `deploy/`: judged by their own tools, and their command lines run on a network."""

import json
import os
import re
import secrets
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tomllib
from contextlib import chdir
from pathlib import Path

import pytest

from peerdisco.deploy.units import system_unit, user_unit
from peerdisco.errors import ConfigurationError
from tests.deploy.dockerfiles import DEPLOY, image_extras, instructions
from tests.deploy.machines import NETWORK, WAIT_S, Network, until

COMPOSE = DEPLOY / "docker/compose.yaml"
MANIFEST = DEPLOY / "kubernetes/peerdisco.yaml"
SBATCH = DEPLOY / "slurm/node.sbatch"
EXECUTABLE = "/opt/peerdisco/bin/peerdisco"
JOIN_FILE = "/etc/peerdisco/join"
READY = "runs in a cluster"

on_a_network = pytest.mark.needs_extra("ip", "curl", "tini", "unshare", "nsenter")


def judge(*command, **variables):
    """Run a checker, which must have no complaint."""
    done = subprocess.run(
        command, capture_output=True, text=True, env={**os.environ, **variables}, check=False
    )
    assert (0, "") == (done.returncode, done.stderr), done.stdout
    return done.stdout


def documents(path):
    """YAML comes with the data libraries, which only the main Python has."""
    return list(pytest.importorskip("yaml").safe_load_all(path.read_text()))


def container(network, name):
    """A machine with the variables of the image."""
    udp = instructions("ARG")[-1].removeprefix("UDP=")
    variables = dict(line.replace("${UDP}", udp).split("=") for line in instructions("ENV"))
    del variables["PATH"]
    return network.machine(name, variables)


def entrypoint():
    return json.loads(instructions("ENTRYPOINT")[0])


@pytest.fixture
def network(tmp_path):
    made = Network(tmp_path)
    try:
        if not made.works:
            pytest.skip("this machine makes no network and mount namespaces")
        yield made
    finally:
        made.close()


@pytest.mark.ci
@pytest.mark.parametrize(("name", "join_file"), [("first", None), ("joining", JOIN_FILE)])
def test_the_units_are_those_that_deploy_installs(name, join_file):
    text = (DEPLOY / f"systemd/{name}-node.service").read_text()
    assert system_unit(EXECUTABLE, join_file=join_file) == text.partition("\n")[2]


@pytest.mark.parametrize("unit", [system_unit, user_unit])
@pytest.mark.needs_extra("systemd-analyze")
def test_systemd_accepts_the_units_and_reads_odd_words_as_they_were_given(unit, tmp_path):
    path = tmp_path / "peerdisco.service"
    path.write_text(unit(sys.executable, "/a b/100%n", ["--name", 'x "y" \\z'], JOIN_FILE))
    judge("systemd-analyze", "verify", path)
    dump = subprocess.run(
        ["systemd-analyze", "verify", path],
        env={**os.environ, "SYSTEMD_LOG_LEVEL": "debug"},
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    words = ["--data", "/a b/100%n", "--join-file", JOIN_FILE, "--name", 'x "y" \\z']
    assert [sys.executable, *words] == shlex.split(re.findall("Command Line: (.*)", dump)[0])


@pytest.mark.ci
def test_a_service_may_write_to_its_data_wherever_that_is():
    assert "\nReadWritePaths=/usr/local/data\n" in system_unit(EXECUTABLE, "/usr/local/data")


@pytest.mark.ci
@pytest.mark.parametrize(
    "wrong", [{"data": "data"}, {"options": ["a\nUser=root"]}, {"user": "a b"}, {"join_file": "j"}]
)
def test_invalid_values_for_a_systemd_unit_are_refused(wrong):
    with pytest.raises(ConfigurationError):
        system_unit(EXECUTABLE, **wrong)


@pytest.mark.ci
@pytest.mark.needs_extra("shellcheck")
def test_shellcheck_accepts_the_slurm_script():
    judge("shellcheck", SBATCH)


def test_the_manifest_fits_the_schemas_of_kubernetes():
    pytest.importorskip("kubernetes_validate")
    judge(Path(sys.executable).with_name("kubernetes-validate"), "--strict", MANIFEST)


@pytest.mark.slow
@on_a_network
def test_services_report_when_they_are_ready_and_slurm_lends_them_a_machine(network):
    first, second = network.machine("first"), network.machine("second")

    def start(machine, number, unit):
        text = (DEPLOY / f"systemd/{unit}-node.service").read_text()
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, chdir(machine.root):
            Path("notify").unlink(missing_ok=True)
            systemd.bind("notify")
            systemd.settimeout(WAIT_S)
            machine.variables["NOTIFY_SOCKET"] = f"/proc/{os.getpid()}/cwd/notify"  # a short path
            machine.start(number, shlex.split(re.findall("ExecStart=(.*)", text)[0]))
            assert b"READY=1" == systemd.recv(100)
        assert {"ready": True} == machine.ask("/readyz")

    for machine in (first, second):
        machine.path(EXECUTABLE).symlink_to(Path(sys.executable).with_name("peerdisco"))
    start(first, 1, "first")
    token = first.run("peerdisco", "token", "join", "--ttl", "7d")
    # One name for a silent address, a machine without a node, and the node.
    network.publish([(f"{NETWORK}.{number}", "nodes") for number in (99, 254, 1)])
    second.path(JOIN_FILE).write_text(token.partition("@")[0] + "@nodes\n")
    start(second, 2, "joining")
    assert ["first", "second"] == second.living()

    assert 0 == second.stop()
    second.path(JOIN_FILE).unlink()
    start(second, 3, "joining")
    until(lambda: ["first", "second"] == second.living(), "it is back without its token")

    lent = network.machine("lent", {"TMPDIR": "/scratch/."})
    lent.path("/scratch").mkdir(exist_ok=True)
    lent.path("/join").write_text(token)
    shutil.copy(SBATCH, lent.path("/script"))
    lent.start(4, ["bash", "/script", "/join"])
    lent.wait_for(READY)
    until(lambda: "lent" in first.living(), "the machine has joined")
    assert "42\n" == first.run("peerdisco", "map", "echo {}", ":::", "42")
    assert [] != list(lent.path("/scratch").iterdir())
    assert 0 == lent.stop()
    assert [] == list(lent.path("/scratch").iterdir())


@pytest.mark.ci
@on_a_network
def test_the_services_of_compose_become_one_healthy_cluster(network):
    secret, machines = secrets.token_hex(32), []
    services = documents(COMPOSE)[0]["services"]
    network.publish([(f"{NETWORK}.{number}", name) for number, name in enumerate(services, 1)])
    for number, service in enumerate(services.values(), 1):
        machines.append(machine := container(network, service["hostname"]))
        machine.path(f"/run/secrets/{service['secrets'][0]}").write_text(secret)
        machine.start(number, [*entrypoint(), *service["command"]])
    for machine in machines:
        machine.wait_for(READY)
        machine.run(*json.loads(instructions("HEALTHCHECK")[0].partition("CMD")[2]))
        until(lambda machine=machine: list(services) == machine.living(), "all have met")
    assert 1 == sum("founding_cluster" in machine.log for machine in machines)
    # As `docker compose exec` runs it: with the variables of the image, and no token.
    assert 3 == len(json.loads(machines[0].run("peerdisco", "nodes", "--json")))


class StatefulSet:
    """Does what Kubernetes does with the manifest."""

    def __init__(self, network):
        service, pods, _ = documents(MANIFEST)
        assert service["spec"]["publishNotReadyAddresses"]
        assert "Parallel" == pods["spec"]["podManagementPolicy"]
        self._network, self._service = network, service["metadata"]["name"]
        self._container = pods["spec"]["template"]["spec"]["containers"][0]
        mounts = {one["name"]: one["mountPath"] for one in self._container["volumeMounts"]}
        self.volume = mounts["data"]
        self.names = [f"{pods['metadata']['name']}-{n}" for n in range(pods["spec"]["replicas"])]
        self.pods = [container(network, name) for name in self.names]
        secret = secrets.token_hex(32) + "\n"
        for pod in self.pods:
            pod.path(f"{mounts['secret']}/secret").write_text(secret)

    def start(self, ordinal, number):
        self.pods[ordinal].start(number, [*entrypoint(), *self._container["args"]])

    def publish(self):
        running = [pod for pod in self.pods if pod.process and pod.process.poll() is None]
        self._network.publish(
            (pod.address, name)
            for pod in running
            for name in (f"{pod.name}.{self._service}", self._service)
        )

    def wait_until_whole(self):
        ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        for pod in self.pods:
            pod.wait_for(READY)
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                get = self._container[probe]["httpGet"]
                url = f"{get['scheme']}://{pod.address}:{ports[get['port']]}{get['path']}"
                judge(*self._network.enter, "curl", "-fsSk", "--noproxy", "*", url)
        for pod in self.pods:
            until(lambda pod=pod: self.names == pod.living(), "all pods have met")


@pytest.mark.slow
@pytest.mark.timeout(400)
@on_a_network
def test_the_stateful_set_stays_one_cluster_through_restarts_and_a_lost_volume(network):
    pods = StatefulSet(network)
    first, second, third = pods.pods
    for ordinal in range(3):
        pods.start(ordinal, 1 + ordinal)
    first.wait_for("waiting_for_cluster")
    pods.publish()
    pods.wait_until_whole()
    assert [True, False, False] == ["founding_cluster" in pod.log for pod in pods.pods]
    # A client string works with the name of the service.
    client = first.run("peerdisco", "token", "create").partition("@")[0] + "@peerdisco"

    def peerdisco(pod, *words):
        return pod.run("peerdisco", *words, PEERDISCO=client)

    until(lambda: "can lose 1 of them" in peerdisco(second, "status"), "all store data")
    peerdisco(second, "ddfs", "push", "kept", str(SBATCH))

    # All restart at once, one at the former address of another, and DNS lags.
    for pod in pods.pods:
        pod.stop(signal.SIGKILL)
    for ordinal, number in enumerate((11, 1, 13)):
        pods.start(ordinal, number)
    for pod in pods.pods:
        pod.wait_for(READY)
    pods.publish()
    pods.wait_until_whole()

    # The worst moment to lose the first volume: no other pod can say that the cluster exists.
    for pod in pods.pods:
        pod.stop()
    shutil.rmtree(first.path(pods.volume))
    pods.start(0, 21)
    pods.publish()
    first.wait_for("waiting_for_cluster")
    pods.start(1, 22)
    pods.start(2, 23)
    pods.publish()
    pods.wait_until_whole()
    assert "founding_cluster" not in first.log + second.log + third.log
    assert SBATCH.read_text() == peerdisco(first, "ddfs", "cat", "kept")


@pytest.mark.ci
def test_the_default_image_has_the_extras_that_the_readme_needs():
    """pip would only warn about a misspelled extra."""
    project = tomllib.loads((DEPLOY.parent / "pyproject.toml").read_text())["project"]
    needed = {"data", "excel", "packages", "warc"}
    assert needed <= set(image_extras()) <= set(project["optional-dependencies"])
