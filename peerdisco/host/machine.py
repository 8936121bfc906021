"""Assembles the real `Machine` from this host's disk, processes, clock and randomness."""

import contextlib
import os
import random
import shutil
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from peerdisco.host.environments import HostEnvironments
from peerdisco.host.hardware.file_view import own_file_view
from peerdisco.host.hardware.free_memory import memory_levels
from peerdisco.host.hardware.meter import HostMeter
from peerdisco.host.hardware.own_platform import own_platform
from peerdisco.host.installer import own_installer
from peerdisco.host.movers.pool import HostMovers
from peerdisco.host.own_build import own_build
from peerdisco.host.processes.exporters import start_exporter
from peerdisco.host.processes.installation import HostInstallation
from peerdisco.host.processes.installers import pack_installer
from peerdisco.host.processes.task_processes import HostProcesses
from peerdisco.host.storage.disk import HostDisk, sync_directory
from peerdisco.host.storage.reserve import Reserve
from peerdisco.host.storage.store import SqliteStore
from peerdisco.host.tls import MutualTls
from peerdisco.join_retries import while_slow
from peerdisco.machine import (
    EnvironmentsConfig,
    Machine,
    NoEnvironments,
    SettingLookup,
    default_setting,
    with_overrides,
)
from peerdisco.security.private_dirs import MODE, make_private
from peerdisco.security.socket_owner import SocketOwners
from peerdisco.spec.disk_space import reserve_of
from peerdisco.worker.foreign.user import WorkerUser
from peerdisco.worker.process.call_resources import raise_open_file_limit
from peerdisco_common.proxies import proxy_for

TURNED_OFF = "environments are turned off for this node; start it without --no-environments"


@contextlib.contextmanager
def host_machine(
    root: Path,
    setting: SettingLookup = default_setting,
    *,
    durable: bool = True,
    worker_user: WorkerUser | None = None,
    has_environments: bool = True,
    niceness: int = 0,
) -> Iterator[Machine]:
    """Open the `Machine` of a node whose data directory is `root`, for the duration of the block.

    Args:
        root: The data directory, which is created if necessary.
        setting: Looks up the overrides of the node's settings.
        durable: False if the data is temporary, so that no disk space is reserved for metadata.
        worker_user: The user that runs non-Python workers, or None for the node's own user.
        has_environments: False to refuse jobs that bring their own Python environment.
        niceness: The niceness of the processes that run the code of jobs, or 0 for the node's own.
    """
    raise_open_file_limit()
    _make_subdirectories_private(root)
    metadata = root / "metadata"
    make_private(metadata)
    sync_directory(root)  # SQLite syncs the directory's contents, but not the directory's name
    reserve_bytes = reserve_of(shutil.disk_usage(metadata).total) if durable else 0
    reserve = Reserve(metadata / "reserve", reserve_bytes)
    limits = with_overrides(setting, "environments", EnvironmentsConfig())
    environments = HostEnvironments(root, limits, worker_user, niceness=niceness)
    mover_pids: set[int] = set()
    with (
        contextlib.closing(HostDisk(root, reserve)) as disk,
        contextlib.closing(SocketOwners()) as owners,
    ):
        yield Machine(
            disk=disk,
            open_store=lambda name: SqliteStore(metadata / f"{name}.sqlite", reserve),
            processes=HostProcesses(root, worker_user, niceness=niceness),
            rng=lambda name: random.Random(os.urandom(16) + name.encode()),
            entropy=os.urandom,
            wall_time=time.time,
            transport_security=partial(MutualTls, directory=root),
            from_own_user=owners.from_own_user,
            setting=setting,
            movers=partial(HostMovers, root, mover_pids),
            environments=environments if has_environments else NoEnvironments(TURNED_OFF),
            platform=own_platform(),
            build=own_build(),
            file_view=own_file_view(),
            installation=HostInstallation(root),
            installer=own_installer(),
            meter=HostMeter(mover_pids),
            memory_levels=memory_levels,
            proxy_for=proxy_for,
            while_slow=while_slow,
            start_exporter=start_exporter,
            pack_installer=pack_installer,
        )


def _make_subdirectories_private(root: Path) -> None:
    """Remove other users' access to the subdirectories, which an earlier release left open.

    The data directory itself keeps its mode, which systemd or an administrator may have set.
    """
    for directory in root.glob("*"):  # yields nothing if `root` does not exist yet
        if directory.is_dir() and directory.stat().st_mode & 0o077:
            with contextlib.suppress(OSError):  # some file systems have no permissions
                directory.chmod(MODE)
