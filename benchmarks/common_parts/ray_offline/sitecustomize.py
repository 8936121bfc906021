"""Turns off Ray's probes of the outside world, in each process with this folder on its PYTHONPATH.

Even without usage statistics, Ray asks cloud metadata addresses which cloud it runs in and whether
it has a TPU, and looks up the route to a public DNS server to learn its own address. A cluster also
reports to Ray's developers that its statistics are off. No setting turns off all of this in a
cluster of several machines, so the code is replaced on import.
"""

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any


def _get_own_address(address: str | None = None) -> str:
    return os.environ["BENCH_ADDRESS"]


class _SilentReporter:
    def write_usage_data(self, *arguments: Any) -> None:
        pass

    report_usage_data = write_usage_data


REPLACEMENTS = {
    "ray._common.usage.usage_lib": {
        "get_cloud_from_metadata_requests": lambda: "unknown",
        "UsageReportClient": _SilentReporter,
    },
    "ray._private.accelerators.tpu": {"_get_tpu_metadata": lambda key: None},
    "ray._common.network_utils": {"node_ip_address_from_perspective": _get_own_address},
}


class _Finder:
    """An import hook that patches Ray's modules before other modules can import names from them."""

    @staticmethod
    def find_spec(name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in REPLACEMENTS else None
        if spec is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_replace(module: ModuleType) -> None:
            execute(module)
            for attribute, replacement in REPLACEMENTS[name].items():
                if not hasattr(module, attribute):
                    raise RuntimeError(f"{name} has no {attribute}: update {__file__} for this Ray")
                setattr(module, attribute, replacement)

        spec.loader.exec_module = execute_and_replace
        return spec


sys.meta_path.insert(0, _Finder)
