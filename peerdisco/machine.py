"""The seam between a node and the machine it runs on.

The asyncio event loop already is a node's clock and its network. What asyncio does not
virtualise is passed in as one frozen value, `Machine`: files, the metadata store, worker processes,
movers, randomness, transport security and the calendar. `peerdisco.host` makes the real one;
`peerdisco_sim` makes a simulated one, and the node cannot tell them apart.

This module holds the interfaces. Start reading the real side in `peerdisco/host/`.
"""

from __future__ import annotations

import asyncio
import dataclasses
import random
import ssl
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, TypeVar

from peerdisco.messages import Environment, Library
from peerdisco.spec.bundle_messages import Member
from peerdisco.spec.moves import FileRange, MoversConfig, WebRange, Written
from peerdisco.spec.remembered import MemoStore
from peerdisco.spec.resources import Variables
from peerdisco_common.addresses import Address

if TYPE_CHECKING:
    from _typeshed import DataclassInstance
    from yarl import URL

T = TypeVar("T")
C = TypeVar("C", bound="DataclassInstance")
Write = tuple[bytes, bytes | None]
"""One change of a store: a key and its new value, or None to delete the key."""


@dataclass(frozen=True, slots=True)
class Space:
    """How full the file system under a data directory is.

    Attributes:
        free_bytes: Space left for data, without the reserve for metadata.
        where: The data directory, for messages.
    """

    free_bytes: int
    total_bytes: int
    where: str = ""


class FileWriter(Protocol):
    """A new file that is being written from its beginning."""

    async def write(self, chunks: Sequence[bytes]) -> None:
        """Append the chunks. Raises OSError and leaves the file unusable on failure."""

    async def skip(self, size: int) -> None:
        """Go on behind bytes that a mover has written. Raises OSError as `sync` does."""

    async def sync(self) -> None:
        """Make every byte written so far survive a power cut. Never retried after OSError."""

    async def close(self) -> None:
        """Release the file. Idempotent; does not imply `sync`."""


class Disk(Protocol):
    """Files under one node's data directory, named by relative POSIX paths.

    Every method raises OSError as the operating system would, and refuses a path that would leave
    the data directory with ValueError. Parent directories are created on demand.
    """

    async def read(self, path: str, offset: int = 0, size: int | None = None) -> bytes:
        """Up to `size` bytes from `offset`; everything to the end when size is None."""

    async def write(self, path: str, data: bytes) -> None:
        """Replace a small file atomically and durably: temporary file, sync, rename, sync."""

    async def save(self, path: str, data: bytes) -> None:
        """Do in one step what `create` and a write do; nothing is synced."""

    async def create(self, path: str, *, durable: bool = False, cached: bool = True) -> FileWriter:
        """Create an empty file, replacing any existing one, and return its writer.

        A `durable` file will be synced, so syncing may begin while it is still being written. A
        `cached` one is likely to be read soon, and should stay in the page cache.
        """

    async def sync(self, path: str) -> None:
        """Make the bytes of an existing file survive a power cut; for its name see `rename`."""

    async def rename(self, source: str, target: str) -> None:
        """Rename durably: the directories are synced before this returns."""

    async def link(self, source: str, target: str) -> None:
        """Give a file a second name, which must be new; neither is synced."""

    async def remove(self, path: str) -> None:
        """Delete a file, if it exists."""

    async def remove_tree(self, *paths: str) -> None:
        """Delete the directories that exist, and their contents."""

    async def size(self, path: str) -> int | None:
        """Length in bytes, or None if the file does not exist."""

    async def list(self, directory: str) -> list[str]:
        """Sorted names in a directory; empty if it does not exist."""

    async def space(self) -> Space:
        """How full the file system is.

        Commits and small files still work when it is full, as long as the metadata's reserve
        lasts (`peerdisco/spec/disk_space.py`).
        """


class MetadataStore(Protocol):
    """A durable ordered map from bytes to bytes with atomic batches.

    Reads see committed batches only. The first commit or read that the disk fails poisons the
    store: it and all later commits raise OSError, because the state of the disk is unknown.
    """

    @property
    def failure(self) -> OSError | None:
        """The disk error that poisoned the store; None while it works."""

    def get(self, key: bytes) -> bytes | None:
        """The value of a key, or None."""

    def scan(
        self, start: bytes, end: bytes, *, limit: int = 1000, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Up to `limit` pairs with start <= key < end, in key order or in reverse."""

    async def commit(self, writes: Sequence[Write]) -> None:
        """Apply all writes or none; durable when this returns.

        Batches that arrive while another is being synced share the next sync (group commit) and
        are applied in the order in which `commit` was called. Cancelling the caller does not
        withdraw the batch.
        """

    async def close(self) -> None:
        """Finish what was accepted and release the files. Idempotent."""


class PrintSink(Protocol):
    """Receives what a process prints."""

    def write(self, data: bytes, /) -> object:
        """Receive the next bytes."""


class Process(Protocol):
    """A process for tasks of one job, which exchanges length-framed messages with the node."""

    async def send(self, frame: bytes, output: PrintSink) -> None:
        """Hand a frame to the worker; `output` gets what is printed from now on.

        Raises ConnectionError if the worker has exited.
        """

    async def receive(self) -> bytes | None:
        """The worker's next frame, or None once it has ended. Earlier output is delivered first."""

    def kill(self) -> None:
        """End the process and all that it started, at once. Idempotent."""

    def terminate(self) -> None:
        """Send SIGTERM to the process alone, unless it has ended."""

    async def wait(self) -> int:
        """The exit status; negative signal number when a signal ended it."""

    def ran_out_of_memory(self) -> bool:
        """Whether the system ended the process because memory ran out."""

    def memory_bytes(self) -> int:
        """The memory that it holds now, with all that it started; 0 if that is unknown."""

    async def stacks(self) -> bytes:
        """Its Python stacks as `faulthandler` writes them; empty if it does not respond soon."""


class Processes(Protocol):
    """Starts worker processes."""

    async def prepare(self) -> None:
        """Do the set-up of the first `start_worker` in advance. Raises OSError."""

    async def start_worker(
        self, pack: str, path: str, variables: Variables = (), inherited: Variables = ()
    ) -> Process:
        """Start a worker for the job whose pack has that id and path. Raises OSError.

        Its environment is `inherited`, or else that of the node, with the `variables` added.
        """

    def forget(self, pack: str) -> None:
        """Release the job's resources: it needs no more processes."""

    async def close(self) -> None:
        """End all processes."""


class Exporter(Protocol):
    """A process that makes one preview or download; see `export_messages.py`."""

    async def send(self, frame: bytes) -> None:
        """Hand a frame to the exporter, unless it has ended."""

    async def receive(self) -> bytes | None:
        """The exporter's next frame, or None once it has ended."""


StartExporter = Callable[[int], AbstractAsyncContextManager[Exporter]]
"""Starts an exporter with a memory limit in bytes, for the duration of a block. Raises OSError."""


def no_exporter(memory_bytes_max: int) -> AbstractAsyncContextManager[Exporter]:
    """The `StartExporter` of a machine that has none."""
    del memory_bytes_max
    raise OSError("this node makes no previews and downloads")


class Installation(Protocol):
    """The libraries that this node's workers have, unless their job has an environment.

    Nothing is imported, answers are cached, and they change when something is installed. Methods
    raise OSError, also TimeoutError, if the answer is unknown.
    """

    async def find(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        """Return the version of each installed module, by name; empty if it has no metadata."""

    async def versions(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        """The versions of these libraries, of all that they require, and of `python`.

        The keys are distribution names. `Prepared.versions` has the same for an environment.
        """


class SameInstallation:
    """The `Installation` of a machine that has whatever a client has."""

    async def find(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        return {one.module: one.version for one in libraries}

    async def versions(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        return {one.name: one.version for one in libraries if one.name}


ReadBlob = Callable[[str], AbstractAsyncContextManager[AsyncIterator[bytes]]]
"""Opens a blob of DDFS, by its id."""
OnProgress = Callable[[str], object]
"""Receives a line of progress, free of credentials, for the job's events."""


@dataclass(frozen=True, slots=True)
class EnvironmentsConfig:
    """Limits of the environments that jobs bring with `packages=`.

    Attributes:
        size_bytes_max: The disk space for environments, uv's cache and downloaded interpreters.
            Above this limit, the least recently used environments are deleted until usage falls to
            three quarters. Environments that are in use are kept.
        builds_max: The maximum number of environments that a node builds at the same time.
        build_timeout_s: Timeout of building an environment, with its downloads.
        warm_max: The number of idle environments that keep a preloaded process from which to fork
            workers.
        warm_idle_s: How long an idle environment keeps its preloaded process.
    """

    size_bytes_max: int = 20 << 30
    builds_max: int = 2
    build_timeout_s: float = 1800.0
    warm_max: int = 4
    warm_idle_s: float = 600.0

    def __post_init__(self) -> None:
        if self.builds_max < 1:
            raise ValueError(
                "environments.builds_max must be 1 or more; --no-environments turns them off"
            )


class NoEnvironment(Exception):
    """This node cannot have a job's environment. The message says why, and what to do."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """An environment that is ready for tasks. It never changes.

    Attributes:
        processes: Starts workers in it.
        python: The full version of its interpreter, such as `3.13.1`.
        versions: The versions of its distributions, by their normalised names (PEP 503).
    """

    processes: Processes
    python: str
    versions: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class EnvironmentState:
    """The state of an environment that is being prepared, or whose workers' parent is running."""

    name: str
    is_ready: bool
    is_in_use: bool


class Environments(Protocol):
    """The Python environments that jobs bring."""

    async def run(self) -> None:
        """Build and remove environments until cancelled; then end their processes."""

    def prepare(
        self, environment: Environment, read_blob: ReadBlob, on_progress: OnProgress
    ) -> AbstractAsyncContextManager[Prepared]:
        """Build or reuse an environment, and keep it for the block. Raises NoEnvironment on entry.

        Concurrent callers share one build, and its failure; a later call tries again. If the
        environment was used recently, entering neither waits nor reports progress.
        """

    def states(self) -> Sequence[EnvironmentState]:
        """The states of the environments that are warm or being prepared."""


class NoEnvironments:
    """The `Environments` of a machine that builds none: every request fails with `reason`."""

    def __init__(self, reason: str = "this node builds no environments") -> None:
        self._reason = reason

    async def run(self) -> None:
        pass

    def prepare(
        self, environment: Environment, read_blob: ReadBlob, on_progress: OnProgress
    ) -> AbstractAsyncContextManager[Prepared]:
        del environment, read_blob, on_progress
        raise NoEnvironment(self._reason)

    def states(self) -> Sequence[EnvironmentState]:
        return ()


class DeployRun(Protocol):
    """One run of `peerdisco deploy --json`."""

    def poll(self) -> tuple[int | None, bytes]:
        """The run's exit status, None while it runs; and all that it has printed."""

    def close(self) -> None:
        """End the run if it is still going, and discard its output."""


class Deployer(Protocol):
    """Deploys nodes to other machines, with this node's ssh key."""

    def start(self, arguments: Sequence[str], client: str) -> DeployRun:
        """Start `peerdisco deploy` for the cluster that the client string names. Raises OSError."""


async def no_installer() -> AsyncGenerator[bytes, None]:
    """The `pack_installer` of a machine that cannot pack its build: it raises OSError."""
    raise OSError("this node cannot pack its build")
    yield b""  # makes this function a generator


class TransportSecurity(Protocol):
    """How peers authenticate each other on TCP.

    Real nodes use mutual TLS. The simulator uses authenticated plaintext, since OpenSSL's
    randomness cannot be replayed.
    """

    def server_context(self) -> ssl.SSLContext | None:
        """The context for accepting peers, or None for plaintext."""

    def client_context(self) -> ssl.SSLContext | None:
        """The context for calling peers, or None for plaintext."""

    def browser_context(self, hosts: Sequence[str]) -> ssl.SSLContext | None:
        """The context for accepting clients under these host names, or None for plaintext."""

    def request_headers(self, server: str) -> Mapping[str, str]:
        """Headers that a caller adds so that `identify` can name it.

        `server` is the host name of the intended node, as TLS compares it. Other nodes refuse the
        request: one may have taken over the address of a node that is gone.
        """

    def identify(self, headers: Mapping[str, str], connection: ssl.SSLObject | None) -> str | None:
        """The node id that the caller proved, or None when it proved nothing."""


class Movers(Protocol):
    """Carry and hash the bytes of files, nodes, clients and web servers, away from the event loop.

    A mover decides nothing, and may stop anywhere: it has died or hangs, a file is gone or damaged,
    a node is silent. That is logged and not raised. The caller does the rest in the way that it has
    for small sizes, and so learns what is wrong, if anything is.

    Only a client's connection cannot go on if its mover is lost, since nobody knows at which byte.
    It is then aborted, as it is if the caller stops early, and ConnectionResetError is raised.
    """

    @property
    def bytes_min(self) -> int:
        """The size from which a transfer is worth a mover."""

    def running(self) -> AbstractAsyncContextManager[None]:
        """Movers work while the block runs."""

    def takes(self, client: asyncio.Transport) -> bool:
        """Whether a mover can use this connection now. A TLS session cannot change its process."""

    def copy(
        self,
        node: str,
        ranges: Sequence[FileRange],
        target: FileWriter | asyncio.Transport | None,
        hashes: Sequence[bytes] = (),
    ) -> AsyncGenerator[int, None]:
        """Append ranges of a node's files to a file or a client, if any; yield each gain in bytes.

        With `hashes`, the BLAKE3 of each range must begin with its own before the last MiB of the
        range is written. A file may have more than was yielded, which its next writes replace.
        Raises OSError if the file cannot be synced.
        """

    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        """The BLAKE3 of each range of this node's files, joined; fewer if the mover stops."""

    def receive(
        self, client: asyncio.Transport, head: bytes, size: int, file: FileWriter
    ) -> AsyncGenerator[Written | bytes, None]:
        """Write `size` bytes to a file: `head`, and then those of a client whose reading is paused.

        Yields what is written, which the caller must `skip`. If the mover stops, that ends with a
        whole MiB, and the bytes that it has taken beyond it follow.
        """

    def fetch(self, wanted: WebRange, file: FileWriter) -> AsyncGenerator[int, None]:
        """Append a range of a web server's document to a file; yields and raises as `copy`."""

    async def merge(
        self, members: Sequence[Member], starts: Sequence[int], file: FileWriter
    ) -> bytes | None:
        """Write a `Merge` to an empty file, and return its places: none if it is of no use.

        None if the mover stops; the file's next writes then replace what it has.
        """

    def serve(self, peer: str, descriptor: int) -> None:
        """Take a copy of the socket on which a peer's mover has called. Raises OSError."""

    def relay(self, client: int, daemon: int) -> None:
        """Take copies of two sockets; accept TLS on the first, and join them. Raises OSError."""


class NoMovers:
    """The `Movers` of a node whose event loop does everything."""

    bytes_min = sys.maxsize

    def running(self) -> AbstractAsyncContextManager[None]:
        return nullcontext()

    def takes(self, client: asyncio.Transport) -> bool:
        del client
        return False

    async def copy(
        self,
        node: str,
        ranges: Sequence[FileRange],
        target: FileWriter | asyncio.Transport | None,
        hashes: Sequence[bytes] = (),
    ) -> AsyncGenerator[int, None]:
        del node, ranges, target, hashes
        yield 0

    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        del ranges
        return b""

    async def receive(
        self, client: asyncio.Transport, head: bytes, size: int, file: FileWriter
    ) -> AsyncGenerator[Written | bytes, None]:
        del client, size, file
        yield head

    async def fetch(self, wanted: WebRange, file: FileWriter) -> AsyncGenerator[int, None]:
        del wanted, file
        yield 0

    async def merge(
        self, members: Sequence[Member], starts: Sequence[int], file: FileWriter
    ) -> bytes | None:
        del members, starts, file
        return None

    def serve(self, peer: str, descriptor: int) -> None:
        del peer, descriptor
        raise OSError("this node has no mover processes")

    def relay(self, client: int, daemon: int) -> None:
        del client, daemon
        raise OSError("this node has no mover processes")


class PeerPort(Protocol):
    """What movers use of `Peers`: real ones its attributes, simulated its streams."""

    me: str
    security: TransportSecurity
    address_of: Callable[[str], Address | None]

    def fetch(
        self, peer: str, method: str, body: bytes, *, timeout: float
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Send a body, get a stream."""

    def serve_fetch(
        self, method: str, handler: Callable[[str, bytes], AsyncIterator[bytes]]
    ) -> None:
        """Serve the fetches of a method."""


@dataclass(frozen=True, slots=True)
class MachineUsage:
    """The CPU time and memory that a node uses; 0 where unknown.

    Attributes:
        node_cpu_s: CPU time of the daemon and its movers so far.
        node_memory_bytes: Resident memory of the daemon and its movers.
        tasks_cpu_s: CPU time of the daemon's other descendants, including ended ones.
        tasks_memory_bytes: Resident memory of those descendants; shared pages count in each.
        cpus, memory_bytes, memory_available_bytes: Figures of the whole machine.
        loop_lag_s: The longest delay of a timer in the last minute.
    """

    node_cpu_s: float = 0.0
    node_memory_bytes: int = 0
    tasks_cpu_s: float = 0.0
    tasks_memory_bytes: int = 0
    cpus: int = 0
    memory_bytes: int = 0
    memory_available_bytes: int = 0
    loop_lag_s: float = 0.0


@dataclass(frozen=True, slots=True)
class MemoryLevel:
    """How full the memory of a machine or of a control group is.

    Attributes:
        free_bytes: With what the kernel can take back, such as the page cache.
        swap_bytes: How much more can be swapped out.
    """

    total_bytes: int
    free_bytes: int
    swap_bytes: float = 0


class Meter(Protocol):
    """Measures the processes of a node."""

    async def run(self) -> None:
        """Watch the event loop until cancelled."""

    async def measure(self) -> MachineUsage:
        """The usage now, or a moment ago."""


class NoMeter:
    """The `Meter` of a machine without processes."""

    async def run(self) -> None:
        pass

    async def measure(self) -> MachineUsage:
        return MachineUsage()


@dataclass(frozen=True, slots=True)
class LogLine:
    """One event of a node's log, without secrets.

    Attributes:
        at: Seconds since the epoch.
        level: `debug`, `info`, `warning`, `error` or `critical`.
    """

    at: float
    level: str
    logger: str
    message: str
    traceback: str = ""


class Log(Protocol):
    """Where the node's `logging` goes."""

    def recent(self) -> Sequence[LogLine]:
        """The latest lines, oldest first; their number and length are limited."""

    def name_node(self, node: str, name: str) -> None:
        """Show `name` instead of the id `node` in all later log lines."""


class NoLog:
    """The `Log` of a node that has no process to itself."""

    def recent(self) -> Sequence[LogLine]:
        return ()

    def name_node(self, node: str, name: str) -> None:
        del node, name


@dataclass(frozen=True, slots=True)
class Setting:
    """An option or a setting of a node, as `peerdisco config` lists it.

    Attributes:
        name: The option without dashes; or `set.` and the name of a `--set` setting.
        value: The configured value; None if the node chooses one itself.
        origin: The file, the variable, `command line` or `default`.
        default: None if the node chooses the default itself.
    """

    name: str
    value: str | int | float | bool | None
    origin: str
    default: str | int | float | bool | None = None
    meaning: str = ""


class SettingLookup(Protocol):
    """Returns the value of a setting on this machine."""

    def __call__(self, name: str, default: T) -> T:
        """The value of the setting `name`: the default, unless it was changed."""


def default_setting(name: str, default: T) -> T:
    """The lookup of a machine without overrides."""
    del name
    return default


@dataclass(frozen=True, slots=True)
class Machine:
    """Everything a node needs from outside, beside the event loop.

    Attributes:
        disk: Files under the node's data directory.
        open_store: Opens the named metadata store ("log" or "index") of this node.
        rng: A named random stream; equal names give equal streams in a replay. Never for keys.
        entropy: Returns the given number of unpredictable bytes, for keys, salts and tokens.
        wall_time: Seconds since the epoch. For display only: nothing is ordered by it.
        transport_security: Makes the peers' TCP security from a cluster secret and the node's
            private key (both raw 32 bytes).
        from_own_user: Whether a local connection belongs to root or to the user that runs the node,
            given the addresses of its client and its server.
        setting: Looks up the value of a setting; see `with_overrides`.
        movers: Makes the movers of the node.
        own_host: The machine's current address, given its previous one; polled regularly.
        environments: Builds and keeps the environments of jobs.
        installation: The libraries available to jobs that bring no environment.
        installer: The command that installs a library on this node; see `host/installer.py`.
        platform: Decides which wheels run here; see `host/hardware/own_platform.py`.
        build: Names the node's code; see `host/own_build.py`. Empty in the simulator, where an
            unrelated edit must not change a run.
        memo_store: Where the remembered results of a name and an owner are, if not in a tag.
        program_environment: For an embedded node, returns the environment of its program.
        meter: CPU and memory of the node and its tasks.
        memory_levels: One for each limit on the node's memory; none if they are unknown.
        options: Lists the options that the node was started with, and the changed settings.
        start_exporter: Starts the processes that make previews and downloads.
        deployer: None unless the operator has given the node a key.
        pack_installer: Yields this build as one file that installs itself. Raises OSError.
        proxy_for: Returns the proxy for the webhook's URL, if any. Raises OSError.
        while_slow: Repeats a step of joining while a seed is slow; see `slow_seeds.py`.
    """

    disk: Disk
    open_store: Callable[[str], MetadataStore]
    processes: Processes
    rng: Callable[[str], random.Random]
    entropy: Callable[[int], bytes]
    wall_time: Callable[[], float]
    transport_security: Callable[[bytes, bytes], TransportSecurity]
    from_own_user: Callable[[Address, Address], bool]
    setting: SettingLookup = default_setting
    movers: Callable[[PeerPort, MoversConfig], Movers] = lambda *_: NoMovers()
    own_host: Callable[[str], str] = str
    environments: Environments = field(default_factory=NoEnvironments)
    installation: Installation = field(default_factory=SameInstallation)
    installer: str = ""
    platform: str = ""
    build: str = ""
    memo_store: Callable[[str, str], MemoStore] | None = None
    program_environment: Callable[[], Mapping[str, str]] | None = None
    meter: Meter = field(default_factory=NoMeter)
    memory_levels: Callable[[], Sequence[MemoryLevel]] = tuple
    proxy_for: Callable[[URL], URL | None] = lambda _: None
    while_slow: Callable[
        [Sequence[Address], Callable[[int], Awaitable[object]]], Awaitable[object]
    ] = lambda _, attempt: attempt(1)
    log: Log = field(default_factory=NoLog)
    options: Callable[[], Sequence[Setting]] = tuple
    start_exporter: StartExporter = no_exporter
    deployer: Deployer | None = None
    pack_installer: Callable[[], AsyncGenerator[bytes, None]] = no_installer


def with_overrides(setting: SettingLookup, component: str, config: C) -> C:
    """Return a copy of a configuration in which settings override the numbers, also nested ones.

    The setting is named like `raft.append_bytes_max`. A value keeps its type. The
    configuration itself rejects conflicting values.
    """
    changes: dict[str, object] = {}
    for one in dataclasses.fields(config):
        name, value = f"{component}.{one.name}", getattr(config, one.name)
        if dataclasses.is_dataclass(value) and not isinstance(value, type):
            chosen: object = with_overrides(setting, name, value)
        elif type(value) in (int, float):
            chosen = setting(name, value)
        else:
            continue
        if chosen is not value:
            assert type(chosen) is type(value), f"{name} is a {type(value).__name__}"
            changes[one.name] = chosen
    return dataclasses.replace(config, **changes) if changes else config
