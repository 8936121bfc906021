"""What a node offers to tasks: as its operator says, else what its machine has."""

from __future__ import annotations

import logging
import os
from dataclasses import replace

from peerdisco.config import TASK_MEMORY_BYTES, NodeConfig
from peerdisco.errors import ConfigurationError
from peerdisco.host.configuration import read_configuration
from peerdisco.host.hardware.allowance import allowed_cores, allowed_memory
from peerdisco.host.hardware.gpus import allowed_gpus
from peerdisco.node.startup.startup import NAMES_BYTES_MAX
from peerdisco.spec.amounts import MEMORY_BYTES_MIN
from peerdisco.spec.resources import GPU_VARIABLE, GPUS_MAX, checked_labels
from peerdisco_common.addresses import format_address
from peerdisco_common.units import parse_size

logger = logging.getLogger(__name__)

SLOT_BYTES_MIN = 128 << 20
"""There is a slot for each core, as long as each slot gets this much memory."""

EMBEDDED_OPTIONS = {
    "memory": "PEERDISCO_MEMORY",
    "gpus": "PEERDISCO_GPUS",
    "labels": "PEERDISCO_LABELS",
}
"""The options that the embedded node obeys too, with their variables."""


def with_capacity(
    config: NodeConfig,
    slots: int | None = None,
    *,
    memory: str | None = None,
    gpus: str | None = None,
    labels: str | None = None,
) -> NodeConfig:
    """Set slots, memory, GPUs and labels, as given or detected. Raises ConfigurationError."""
    cores, found = allowed_cores(), allowed_memory()
    offered = _memory(memory) if memory else found
    usable = min(offered, found)
    slots = slots or max(1, min(cores, usable // SLOT_BYTES_MIN))
    record_bytes = usable // 2  # the rest is for the node, and for what else tasks need
    config = replace(
        config,
        slots=slots,
        task_memory_bytes=min(TASK_MEMORY_BYTES, record_bytes // slots),
        record_memory_bytes=record_bytes,
        memory_bytes=offered,
        gpus=_gpus(gpus),
        labels=_labels(labels or "", config),
    )
    logger.info(
        "task_slots slots=%d record_mib_each=%d cores=%d memory_mib=%d gpus=%s labels=%s",
        slots,
        config.task_memory_bytes >> 20,
        cores,
        offered >> 20,
        ",".join(config.gpus) or "none",
        ",".join(config.labels) or "none",
    )
    return config


def embedded_options() -> dict[str, str]:
    """The options of an embedded node. Raises ConfigurationError and OSError."""
    entries = read_configuration()
    in_files = {name: str(entries[name].value) for name in EMBEDDED_OPTIONS if name in entries}
    variables = {name: os.environ.get(variable) for name, variable in EMBEDDED_OPTIONS.items()}
    return in_files | {name: value for name, value in variables.items() if value}


def _memory(text: str) -> int:
    size = int(text) if text.isdecimal() and len(text) < 19 else parse_size(text)
    if size is None or not MEMORY_BYTES_MIN <= size < 1 << 60:
        raise ConfigurationError(
            f"invalid {_option('memory')} {text!r:.100}: use a size such as 16G, at least "
            f"{MEMORY_BYTES_MIN >> 20}M"
        )
    return size


def _gpus(given: str | None) -> tuple[str, ...]:
    found = allowed_gpus(os.environ)[:GPUS_MAX]
    if given is None:
        return found
    if given not in map(str, range(GPUS_MAX + 1)):
        raise ConfigurationError(
            f"invalid {_option('gpus')} {given!r:.100}: use a number of devices from 0 to "
            f"{GPUS_MAX}; {GPU_VARIABLE} chooses which ones"
        )
    if int(given) <= len(found):
        return found[: int(given)]
    if GPU_VARIABLE in os.environ:  # the hidden GPUs may be somebody else's
        raise ConfigurationError(
            f"{_option('gpus')} is {given}, but {GPU_VARIABLE}={os.environ[GPU_VARIABLE]!r:.100} "
            f"allows {len(found)}: change or unset one of them"
        )
    return tuple(map(str, range(int(given))))


def _labels(text: str, config: NodeConfig) -> tuple[str, ...]:
    try:
        labels = checked_labels(text)
    except ValueError as error:
        raise ConfigurationError(f"invalid {_option('labels')}: {error}") from None
    # Clients may be given either host; see `Node.http_address`.
    host = max(config.http_host, config.advertise[0], key=len)
    names = (config.name, config.zone, format_address((host, config.http_port)), ",".join(labels))
    if labels and (size := len("".join(names).encode(errors="replace"))) > NAMES_BYTES_MAX:
        raise ConfigurationError(
            f"the node's name, zone, address and labels are too long: {size} bytes together, at "
            f"most {NAMES_BYTES_MAX} are allowed. Use shorter values."
        )
    return labels


def _option(name: str) -> str:
    return f"--{name} ({EMBEDDED_OPTIONS[name]}, or {name} in config.toml)"
