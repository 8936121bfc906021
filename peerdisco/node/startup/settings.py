"""`--set NAME=VALUE`: any numeric setting of a component, such as `storage.repair_bytes_per_s`.

The configuration class of each component documents its settings (see `with_overrides`).
Numbers may have the suffix K, M, G or T, powers of 1024.
"""

from __future__ import annotations

import difflib
import functools
import inspect
import re
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, TypeVar

from peerdisco.errors import ConfigurationError
from peerdisco.machine import EnvironmentsConfig, Setting, SettingLookup, with_overrides
from peerdisco.node.coordination import CoordinationConfig
from peerdisco.node.coordination.retention import RetentionConfig
from peerdisco.node.notifications.core import NotificationsConfig
from peerdisco.node.output_cache.sweeper import ReuseConfig
from peerdisco.node.runner import ExecutionConfig
from peerdisco.node.runner.config import ExportConfig
from peerdisco.spec.moves import MoversConfig
from peerdisco_common.units import SIZE_UNITS, parse_size
from peerdisco_dht import PlannerConfig, StorageConfig
from peerdisco_election import RaftConfig
from peerdisco_gossip import GossipConfig

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

T = TypeVar("T")
Number = int | float
RETIRED = frozenset({"execution.logs_max"})
"""Obsolete settings, accepted and ignored."""
RENAMED = {"execution.task_timeout_s": "coordination.job.timeout_s"}
COMPONENTS: Mapping[str, DataclassInstance] = {
    "gossip": GossipConfig(),
    "raft": RaftConfig(),
    "storage": StorageConfig(),
    "layout": PlannerConfig(),
    "coordination": CoordinationConfig(),
    "execution": ExecutionConfig(),
    "movers": MoversConfig(),
    "environments": EnvironmentsConfig(),
    "exports": ExportConfig(),
    "reuse": ReuseConfig(),
    "retention": RetentionConfig(),
    "notifications": NotificationsConfig(),
}
_ATTRIBUTE = re.compile(r"^ {4}(\w+): (.*(?:\n {8}.*)*)", re.MULTILINE)


def known_settings() -> Mapping[str, Number]:
    """All settings by name, with their defaults for a network."""
    found: dict[str, Number] = {}

    def note(name: str, default: T) -> T:
        assert isinstance(default, int | float)
        found[name] = default
        return default

    _configure(note)
    return found


@functools.cache
def describe_settings() -> tuple[Setting, ...]:
    """All settings at their defaults, each with what the docstring of its class says about it."""
    return tuple(
        Setting(f"set.{name}", default, "default", default, _meaning(name))
        for name, default in known_settings().items()
    )


def _meaning(name: str) -> str:
    component, *path, field = name.split(".")
    return _attributes(type(functools.reduce(getattr, path, COMPONENTS[component])).__doc__).get(
        field, ""
    )


@functools.cache
def _attributes(docstring: str | None) -> Mapping[str, str]:
    entries = _ATTRIBUTE.findall(inspect.cleandoc(docstring or ""))
    return {name: " ".join(text.split()) for name, text in entries}


def parse_settings(texts: Sequence[str]) -> Mapping[str, Number]:
    """Parse settings of the form NAME=VALUE; raises ConfigurationError."""
    known = known_settings()
    chosen = {name: value for text in texts for name, value in parse_setting(text, known)}
    try:
        _configure(setting_lookup(chosen))
    except ValueError as error:
        raise ConfigurationError(f"conflicting settings: {error}") from error
    return chosen


def parse_setting(text: str, known: Mapping[str, Number]) -> list[tuple[str, Number]]:
    """Parse NAME=VALUE into a list of one pair, empty if retired; raises ConfigurationError.

    Conflicts with other settings are not checked.
    """
    name, equals, value = text.partition("=")
    if not equals:
        raise ConfigurationError(f"invalid setting {text!r}: use NAME=VALUE")
    if name in RETIRED:
        return []
    name = RENAMED.get(name, name)
    if name not in known:
        raise ConfigurationError(f"unknown setting {name!r}{_similar(name, known)}")
    return [(name, number(name, value, type(known[name])))]


def setting_lookup(chosen: Mapping[str, Number]) -> SettingLookup:
    """The lookup for a machine with these overrides."""

    def setting(name: str, default: T) -> T:
        return chosen.get(name, default)  # type: ignore[return-value]  # of the default's type

    return setting


def _configure(setting: SettingLookup) -> None:
    """Build the configurations of all components, as a node does."""
    for component, config in COMPONENTS.items():
        with_overrides(setting, component, config)


def number(name: str, text: str, kind: type) -> Number:
    """Parse a number with an optional unit; raises a ConfigurationError that mentions `name`."""
    # Only for sizes: a duration of `5m` must not be read as five million seconds.
    if "bytes" in name and (size := parse_size(text)) is not None:
        return size if kind is int else float(size)
    digits, unit = (text[:-1], SIZE_UNITS[text[-1]]) if text[-1:] in SIZE_UNITS else (text, 1)
    try:
        value: Number = int(digits) * unit if kind is int else float(digits) * unit
    except ValueError:
        what = "a whole number" if kind is int else "a number"
        raise ConfigurationError(f"invalid {name} {text!r}: expected {what}") from None
    if not 0 <= value <= sys.float_info.max:
        raise ConfigurationError(f"invalid {name} {text}: expected a finite number of 0 or more")
    return value


def _similar(name: str, known: Mapping[str, Number]) -> str:
    similar = difflib.get_close_matches(name, known, 3)
    return f"; did you mean {' or '.join(similar)}?" if similar else ""
