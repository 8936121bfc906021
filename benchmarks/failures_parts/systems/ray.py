"""Sets up Ray with its head's state in Redis, and a supervisor that replaces the head.

KubeRay does the same.
"""

import secrets
import shutil
from collections.abc import Sequence

from common_parts import peers
from failures_parts.machines import PROGRAMS, Machine
from failures_parts.programs.program import SLOTS
from failures_parts.supervisor import TIMEOUT_S, Service
from failures_parts.system import FLOATING, System

HEAD = f"{FLOATING[0]}:6379"
STORE_BYTES = 100 << 20
_PING_MS = 1000
_SILENCE_MS = str(TIMEOUT_S * 1000 - _PING_MS)
SETTINGS = {
    # Three checks of a second each, with their pauses, take the timeout.
    "RAY_health_check_initial_delay_ms": "1000",
    "RAY_health_check_period_ms": str((TIMEOUT_S - 3) * 1000 // 3),
    "RAY_health_check_timeout_ms": "1000",
    "RAY_health_check_failure_threshold": "3",
    "RAY_grpc_keepalive_time_ms": str(_PING_MS),
    "RAY_grpc_keepalive_timeout_ms": _SILENCE_MS,
    "RAY_grpc_client_keepalive_time_ms": str(_PING_MS),
    "RAY_grpc_client_keepalive_timeout_ms": _SILENCE_MS,
    # Nodes outlast the absence of the head, and find the new head soon.
    "RAY_gcs_rpc_server_reconnect_timeout_s": "600",
    "RAY_gcs_grpc_max_reconnect_backoff_ms": "1000",
    "RAY_external_storage_namespace": "bench",
    # Ray refuses to start unless all nodes and the program share a token.
    "RAY_AUTH_TOKEN": secrets.token_hex(32),
}


class Ray(System):
    """A Ray cluster with the head on the first machine, and the program on the second.

    Every machine, including the first, also runs a worker node.
    """

    SERVICES = ("Redis", "a supervisor", "shared storage")

    @staticmethod
    def find_missing() -> str:
        return "" if shutil.which("redis-server") else "redis-server"

    def start(self, machines: Sequence[Machine]) -> Service:
        outside = self.site.outside
        redis = ["redis-server", "--bind", outside.address, "--protected-mode", "no", "--save", ""]
        self.wait_for_line(self.supervisor.add(Service("redis", outside, redis)), "Ready to accept")
        # As in a pod, the head sees no other processes. It would not start beside its own workers.
        command = ["unshare", "--pid", "--mount-proc", "--fork", "--kill-child"]
        command += self._build_command(FLOATING[0], 0)
        command += ["--head", "--include-dashboard=false"]
        # The head shares its machine with a worker node, so it needs other ports.
        command += ["--min-worker-port=20000", "--max-worker-port=20999"]
        variables = SETTINGS | {
            "RAY_REDIS_ADDRESS": f"{outside.address}:6379",
            "BENCH_ADDRESS": FLOATING[0],
        }
        head = Service("head", machines[0], command, variables, moves=True, address=FLOATING[0])
        self.wait_for_line(self.supervisor.add(head), "Ray runtime started")
        nodes = [self._start_node(machine) for machine in machines]
        for node in nodes:
            self.wait_for_line(node, "Ray runtime started")
        program = [peers.python("ray"), PROGRAMS / "on_ray.py", self.site.folder, HEAD]
        return self.submit(machines[1], program, **SETTINGS)

    def join(self, machine: Machine) -> None:
        self._start_node(machine)

    def _start_node(self, machine: Machine) -> Service:
        command = [*self._build_command(machine.address, SLOTS), f"--address={HEAD}"]
        return self.supervisor.add(Service("node", machine, command, SETTINGS))

    def _build_command(self, address: str, slots: int) -> list[object]:
        return [
            *(peers.python("ray"), "-m", "ray.scripts.scripts", "start", "--block"),
            "--disable-usage-stats",
            f"--node-ip-address={address}",
            f"--num-cpus={slots}",
            f"--object-store-memory={STORE_BYTES}",
        ]
