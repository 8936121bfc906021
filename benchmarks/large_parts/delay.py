"""A virtual network switch that delays every packet.

It works whether or not the kernel has the queue discipline `netem`.

Each host has a TUN device, and one process passes packets between them when they are due. Hosts on
it can filter packets, but cannot be unplugged.
"""

import contextlib
import fcntl
import multiprocessing
import os
import select
import struct
import time
from collections import deque
from collections.abc import Sequence

from peerdisco_sim.real.namespaces import Host, Switch, run_inside
from peerdisco_sim.real.shell import call

PACKET_BYTES_MAX = 9000
PACKETS_MAX = 20_000
"""The maximum number of packets in transit. Further packets are dropped."""
PARENT_CHECK_S = 1.0
_DEVICE = "tun0"
_TUNSETIFF = 0x400454CA
_BARE_IP_PACKETS = 0x1001
_HOST_NUMBER = 19
"""The offset in an IPv4 packet of the last byte of the destination address."""


class DelayingSwitch(Switch):
    """A virtual network switch that delays each packet by `delay_s` seconds.

    It connects up to `hosts` hosts.
    """

    def __init__(self, run: str, hosts: int, delay_s: float) -> None:
        super().__init__(run)
        self._unused = deque(Host("", run, number) for number in range(1, hosts + 1))
        self._delay_s = delay_s
        self._cleanup = contextlib.ExitStack()

    def open(self) -> None:
        self._hosts = list(self._unused)
        devices = [self._connect(host) for host in self._hosts]
        process = multiprocessing.get_context("fork").Process(
            target=_forward, args=(devices, self._delay_s, os.getpid())
        )
        process.start()
        self._cleanup.callback(process.join)
        self._cleanup.callback(process.kill)

    def add(self) -> Host:
        return self._unused.popleft()

    def close(self) -> None:
        self._cleanup.close()
        super().close()

    def _connect(self, host: Host) -> int:
        """Create a host's namespace and its device; return the device's file descriptor."""
        call("ip", "netns", "add", host.namespace)
        device = run_inside(host, lambda: os.open("/dev/net/tun", os.O_RDWR))
        self._cleanup.callback(os.close, device)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", _DEVICE.encode(), _BARE_IP_PACKETS))
        inside = ("ip", "-n", host.namespace)
        call(*inside, "addr", "add", f"{host.address}/24", "dev", _DEVICE)
        call(*inside, "link", "set", _DEVICE, "mtu", str(PACKET_BYTES_MAX), "up")
        call(*inside, "link", "set", "lo", "up")
        return device


def _forward(devices: Sequence[int], delay_s: float, parent: int) -> None:
    """Forward packets between the devices after `delay_s`, until the parent process exits."""
    with contextlib.suppress(PermissionError):
        os.nice(-10)  # busy hosts must not lengthen the delay
    transit: deque[tuple[float, bytes]] = deque()
    while os.getppid() == parent:
        wait_s = max(0.0, transit[0][0] - time.monotonic()) if transit else PARENT_CHECK_S
        for device in select.select(devices, (), (), wait_s)[0]:
            packet = os.read(device, PACKET_BYTES_MAX)
            is_routable = packet[0] >> 4 == 4 and 1 <= packet[_HOST_NUMBER] <= len(devices)
            if is_routable and len(transit) < PACKETS_MAX:
                transit.append((time.monotonic() + delay_s, packet))
        while transit and transit[0][0] <= time.monotonic():
            _, packet = transit.popleft()
            os.write(devices[packet[_HOST_NUMBER] - 1], packet)
