"""Determines the slots, memory, GPUs and labels that a node offers to tasks.

Anything that the operator has not specified is detected from the machine.
"""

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
"""By default there is one slot for each core, as long as each slot gets this much memory."""

EMBEDDED_OPTIONS = {
    "memory": "PEERDISCO_MEMORY",
    "gpus": "PEERDISCO_GPUS",
    "labels": "PEERDISCO_LABELS",
}
"""The options that also apply to an embedded node, with their environment variables."""


def configure_capacity(
    config: NodeConfig,
    slots: int | None = None,
    *,
    memory: str | None = None,
    gpus: str | None = None,
    labels: str | None = None,
) -> NodeConfig:
    """Return a copy of `config` with the given resources, detecting any that are not given.

    Raises ConfigurationError if a value is invalid.
    """
    cores = allowed_cores()
    detected = allowed_memory()
    offered = _parse_memory(memory) if memory else detected
    usable = min(offered, detected)
    slots = slots or max(1, min(cores, usable // SLOT_BYTES_MIN))
    record_bytes = usable // 2  # The rest is for the node itself, and for tasks' other needs.
    config = replace(
        config,
        slots=slots,
        task_memory_bytes=min(TASK_MEMORY_BYTES, record_bytes // slots),
        record_memory_bytes=record_bytes,
        memory_bytes=offered,
        gpus=_choose_gpus(gpus),
        labels=_parse_labels(labels or "", config),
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


def read_embedded_options() -> dict[str, str]:
    """Read an embedded node's options from the environment and the configuration files.

    Environment variables take precedence. Raises ConfigurationError or OSError.
    """
    entries = read_configuration()
    in_files = {name: str(entries[name].value) for name in EMBEDDED_OPTIONS if name in entries}
    variables = {name: os.environ.get(variable) for name, variable in EMBEDDED_OPTIONS.items()}
    return in_files | {name: value for name, value in variables.items() if value}


def _parse_memory(text: str) -> int:
    size = int(text) if text.isdecimal() and len(text) < 19 else parse_size(text)
    if size is None or not MEMORY_BYTES_MIN <= size < 1 << 60:
        raise ConfigurationError(
            f"invalid {_describe_option('memory')} {text!r:.100}: use a size such as 16G, at least "
            f"{MEMORY_BYTES_MIN >> 20}M"
        )
    return size


def _choose_gpus(count_text: str | None) -> tuple[str, ...]:
    detected = allowed_gpus(os.environ)[:GPUS_MAX]
    if count_text is None:
        return detected
    if count_text not in map(str, range(GPUS_MAX + 1)):
        raise ConfigurationError(
            f"invalid {_describe_option('gpus')} {count_text!r:.100}: use a number of "
            f"devices from 0 to {GPUS_MAX}; {GPU_VARIABLE} chooses which ones"
        )
    if int(count_text) <= len(detected):
        return detected[: int(count_text)]
    # The GPUs that the variable hides may belong to somebody else, so they must not be used.
    if GPU_VARIABLE in os.environ:
        raise ConfigurationError(
            f"{_describe_option('gpus')} is {count_text}, but "
            f"{GPU_VARIABLE}={os.environ[GPU_VARIABLE]!r:.100} "
            f"allows {len(detected)}: change or unset one of them"
        )
    return tuple(map(str, range(int(count_text))))


def _parse_labels(text: str, config: NodeConfig) -> tuple[str, ...]:
    try:
        labels = checked_labels(text)
    except ValueError as error:
        raise ConfigurationError(f"invalid {_describe_option('labels')}: {error}") from None
    # The node may announce either host to clients (see `Invitations.http_address`).
    host = max(config.http_host, config.advertise[0], key=len)
    names = (config.name, config.zone, format_address((host, config.http_port)), ",".join(labels))
    size = len("".join(names).encode(errors="replace"))
    if labels and size > NAMES_BYTES_MAX:
        raise ConfigurationError(
            f"the node's name, zone, address and labels are too long: {size} bytes together, at "
            f"most {NAMES_BYTES_MAX} are allowed. Use shorter values."
        )
    return labels


def _describe_option(name: str) -> str:
    return f"--{name} ({EMBEDDED_OPTIONS[name]}, or {name} in config.toml)"
