"""The NVIDIA GPUs that this process may use, found without a library or a running driver."""

from __future__ import annotations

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
    """The devices, as `CUDA_VISIBLE_DEVICES` names them."""
    if GPU_VARIABLE in environment:  # CUDA ignores everything from an invalid entry on, such as -1
        return tuple(takewhile(_DEVICE.fullmatch, _entries(environment[GPU_VARIABLE])))
    count = _count(machine)
    given = _entries(environment.get(CONTAINER_VARIABLE, ""))
    # A container usually has only its own devices, numbered anew. A privileged one has all.
    # Instances of a divided device (MIG) have no numbers.
    if count and all(map(_UUID.fullmatch, given)):
        return given
    if len(given) < count and all(map(_DEVICE.fullmatch, given)):
        return given
    return tuple(map(str, range(count)))


def _entries(text: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(one.strip() for one in text.split(",")))


def _count(machine: Path) -> int:
    files = [one for one in machine.glob("dev/nvidia[0-9]*") if one.name[6:].isdecimal()]
    # nvidia-modprobe creates the files at first use. Without it, procfs may show those of a
    # container's host, which the container cannot open.
    if not files and (machine / "usr/bin/nvidia-modprobe").exists():
        return len(list(machine.glob("proc/driver/nvidia/gpus/*")))
    # A batch job sees the files of all devices, and its control group forbids those of others.
    return sum(os.access(one, os.R_OK | os.W_OK) for one in files)
