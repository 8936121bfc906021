"""Overrides of a component's settings, which the machine supplies.

A real machine supplies what `--set` and the configuration files say, else the defaults. The
simulator draws values per seed, so that small batches, small caches and short timeouts meet the
same faults as the defaults; `peerdisco_sim.run.settings` says which may vary, and how far. Here
each number of a configuration gets its name, such as `raft.append_bytes_max`.
"""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, TypeVar

from peerdisco.machine import SettingLookup

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

    C = TypeVar("C", bound=DataclassInstance)
else:
    C = TypeVar("C")


def with_overrides(setting: SettingLookup, component: str, config: C) -> C:
    """A configuration with each number, also in nested ones, replaced by its setting.

    A value keeps its type. The configuration itself rejects conflicting values.
    """
    changes: dict[str, object] = {}
    for field in dataclasses.fields(config):
        name, value = f"{component}.{field.name}", getattr(config, field.name)
        if dataclasses.is_dataclass(value) and not isinstance(value, type):
            chosen: object = with_overrides(setting, name, value)
        elif type(value) in (int, float):
            chosen = setting(name, value)
        else:
            continue
        if chosen is not value:
            assert type(chosen) is type(value), f"{name} is a {type(value).__name__}"
            changes[field.name] = chosen
    return dataclasses.replace(config, **changes) if changes else config
