"""Sets up Spark standalone with two masters, of which ZooKeeper elects one as the leader."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from common_parts import peers
from failures_parts.machines import PROGRAMS, Machine
from failures_parts.programs.program import SLOTS
from failures_parts.supervisor import TIMEOUT_S, Service
from failures_parts.system import FLOATING, System

ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")
MASTERS = "spark://" + ",".join(f"{address}:7077" for address in FLOATING)
JAVA_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData"
"""Options that let ten JVMs start quickly on a few cores."""
SETTINGS = {
    "spark.deploy.recoveryMode": "ZOOKEEPER",
    "spark.worker.timeout": TIMEOUT_S,
    "spark.network.timeout": f"{TIMEOUT_S}s",
    "spark.network.timeoutInterval": "1s",
    "spark.executor.heartbeatInterval": "1s",
    "spark.shuffle.io.maxRetries": 0,
    # These would inherit the short timeout, which a JVM that is starting can exceed.
    "spark.rpc.askTimeout": "30s",
    "spark.rpc.lookupTimeout": "30s",
    "spark.rpc.io.connectionTimeout": "30s",
    "spark.rpc.io.connectionCreationTimeout": f"{TIMEOUT_S}s",
    # Never give up, however many faults there are.
    "spark.task.maxFailures": 1000,
    "spark.stage.maxConsecutiveAttempts": 1000,
    "spark.deploy.maxExecutorRetries": -1,
    "spark.speculation": "true",
    "spark.locality.wait": 0,
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
}


class Spark(System):
    """A Spark cluster with the active master on the first machine.

    The standby master and the program run on the second machine.
    """

    SERVICES = ("ZooKeeper", "a supervisor", "shared storage")

    @staticmethod
    def find_missing() -> str:
        return "" if ZOOKEEPER.exists() else "libzookeeper-java"

    def start(self, machines: Sequence[Machine]) -> Service:
        self._python = peers.python("spark")
        self._home = next(self._python.parents[1].glob("lib/*/site-packages/pyspark"))
        self._start_zookeeper()
        active = self._start_master(machines[0], 0)
        self.wait_for_line(active, "I have been elected leader")
        standby = self._start_master(machines[1], 1)
        active.twin = standby
        standby.twin = active
        workers = [self._start_worker(machine) for machine in machines]
        for worker in workers:
            self.wait_for_line(worker, "Successfully registered")
        program = [self._python, PROGRAMS / "on_spark.py", self.site.folder, *FLOATING]
        return self.submit(machines[1], program, **self._build_variables())

    def join(self, machine: Machine) -> None:
        self._start_worker(machine)

    def _start_zookeeper(self) -> None:
        """Start a single ZooKeeper server, and configure Spark to use it.

        No fault is ever injected into this server.
        """
        outside = self.site.outside
        folder = self.site.folder
        # Spark asks for sessions of a minute, so the server must shorten them.
        zookeeper = {"tickTime": 500, "maxSessionTimeout": TIMEOUT_S * 1000, "clientPort": 2181}
        zookeeper |= {"dataDir": self.site.disk, "admin.enableServer": "false"}
        _write_settings(folder / "zoo.cfg", zookeeper)
        spark = SETTINGS | {"spark.deploy.zookeeper.url": f"{outside.address}:2181"}
        _write_settings(folder / "spark-defaults.conf", spark)
        command = ["java", *JAVA_OPTIONS.split(), "-cp", ZOOKEEPER]
        command += ["org.apache.zookeeper.server.ZooKeeperServerMain", folder / "zoo.cfg"]
        self.supervisor.add(Service("zookeeper", outside, command))

    def _start_master(self, machine: Machine, number: int) -> Service:
        address = FLOATING[number]
        command = [*self._build_command("master.Master"), "--host", address]
        variables = self._build_variables() | {"SPARK_LOCAL_IP": address}
        return self.supervisor.add(
            Service(f"master{number}", machine, command, variables, moves=True, address=address)
        )

    def _start_worker(self, machine: Machine) -> Service:
        command = [*self._build_command("worker.Worker"), "--host", machine.address]
        command += ["--cores", SLOTS, "--memory", "2g", "--work-dir", self.site.disk / "work"]
        variables = self._build_variables()
        return self.supervisor.add(Service("worker", machine, [*command, MASTERS], variables))

    def _build_command(self, name: str) -> list[object]:
        return [self._home / "bin" / "spark-class", f"org.apache.spark.deploy.{name}"]

    def _build_variables(self) -> dict[str, str]:
        return {
            "JAVA_TOOL_OPTIONS": f"{JAVA_OPTIONS} -Djava.io.tmpdir={self.site.disk}",
            "PYSPARK_PYTHON": str(self._python),
            "SPARK_CONF_DIR": str(self.site.folder),
            "SPARK_HOME": str(self._home),
        }


def _write_settings(path: Path, settings: Mapping[str, object]) -> None:
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
