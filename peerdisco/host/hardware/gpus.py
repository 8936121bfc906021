"""Finds the NVIDIA GPUs that this process may use, without a library or a running driver."""

import os
import re
from collections.abc import Mapping
from itertools import takewhile
from pathlib import Path

from peerdisco.host.hardware.allowance import MACHINE
from peerdisco.spec.resources import GPU_VARIABLE

CONTAINER_VARIABLE = "NVIDIA_VISIBLE_DEVICES"

_UUID = re.compile(r"(GPU|MIG)-[\w/-]+", re.ASCII)
_DEVICE = re.compile(rf"[0-9]+|{_UUID.pattern}", re.ASCII)


def allowed_gpus(environment: Mapping[str, str], machine: Path = MACHINE) -> tuple[str, ...]:
    """Return the usable GPUs as indexes or UUIDs, in the form that `CUDA_VISIBLE_DEVICES` takes."""
    if GPU_VARIABLE in environment:
        # CUDA stops at the first invalid entry, such as -1.
        return tuple(takewhile(_DEVICE.fullmatch, _split_devices(environment[GPU_VARIABLE])))
    count = _count_devices(machine)
    container_devices = _split_devices(environment.get(CONTAINER_VARIABLE, ""))
    # Keep UUIDs, because the instances of a partitioned GPU (MIG) have no indexes.
    if count and all(map(_UUID.fullmatch, container_devices)):
        return container_devices
    # A privileged container sees all of the host's devices, so the host's indexes are valid.
    if len(container_devices) < count and all(map(_DEVICE.fullmatch, container_devices)):
        return container_devices
    # An ordinary container sees only its own devices, renumbered from 0.
    return tuple(map(str, range(count)))


def _split_devices(text: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(entry.strip() for entry in text.split(",")))


def _count_devices(machine: Path) -> int:
    files = [file for file in machine.glob("dev/nvidia[0-9]*") if file.name[6:].isdecimal()]
    # nvidia-modprobe creates the device files at first use. Without that program, procfs may list
    # the GPUs of a container's host, which the container cannot open.
    if not files and (machine / "usr/bin/nvidia-modprobe").exists():
        return len(list(machine.glob("proc/driver/nvidia/gpus/*")))
    # A batch job sees the files of all devices, but its cgroup denies access to those of others.
    return sum(os.access(file, os.R_OK | os.W_OK) for file in files)
