"""The interfaces between a node and the machine that it runs on.

A node uses the asyncio event loop as its clock and its network. Everything else that it needs from
the outside is passed to it in one frozen object, the `Machine`. This includes files, the metadata
store, worker processes, data transfer processes, randomness, TLS and the wall clock.

`peerdisco.host` builds the real `Machine`, and `peerdisco_sim` builds a simulated one. The node
cannot tell them apart, which is why the simulator can run the real node's code deterministically.
"""

import asyncio
import builtins
import dataclasses
import random
import ssl
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, override

from peerdisco.messages import Environment, Library
from peerdisco.spec.calls.remembered import MemoStore
from peerdisco.spec.messages.bundle_messages import Member
from peerdisco.spec.resources import Variables
from peerdisco.spec.shuffle.moves import FileRange, MoversConfig, WebRange, Written
from peerdisco_common.addresses import Address

if TYPE_CHECKING:
    from _typeshed import DataclassInstance
    from yarl import URL

type Write = tuple[bytes, bytes | None]
"""One change to a `MetadataStore`: a key and its new value, or None to delete the key."""


@dataclass(frozen=True, slots=True)
class Space:
    """The free and total space of the file system that holds a data directory.

    Attributes:
        free_bytes: The space that is left for data, excluding the reserve for metadata.
        where: The path of the data directory, for messages.
    """

    free_bytes: int
    total_bytes: int
    where: str = ""


class FileWriter(Protocol):
    """Writes a new file sequentially."""

    async def write(self, chunks: Sequence[bytes]) -> None:
        """Append the chunks. On failure, this raises OSError and leaves the file unusable."""

    async def skip(self, size: int) -> None:
        """Advance the write position past `size` bytes that a data transfer process has written.

        Raises OSError if a background sync of the file has failed.
        """

    async def sync(self) -> None:
        """Make every byte written so far survive a power cut. Do not retry after an OSError."""

    async def close(self) -> None:
        """Close the file without syncing it. Calling this again has no effect."""


class Disk(Protocol):
    """Gives access to the files in one node's data directory, by relative POSIX paths.

    Every method raises OSError as the operating system would, and raises ValueError for a path that
    leaves the data directory. Parent directories are created on demand.
    """

    async def read(self, path: str, offset: int = 0, size: int | None = None) -> bytes:
        """Read up to `size` bytes starting at `offset`, or to the end if `size` is None."""

    async def read_ranges(self, ranges: Sequence[FileRange]) -> bytes:
        """Concatenate what `read` returns for each range. One call costs less than many reads."""

    async def write(self, path: str, data: bytes) -> None:
        """Create or replace a small file atomically, so that it survives a power cut."""

    async def save(self, path: str, data: bytes) -> None:
        """Create or overwrite a file with `data`. Unlike `write`, this is not atomic or durable."""

    async def create(self, path: str, *, durable: bool = False, cached: bool = True) -> FileWriter:
        """Create an empty file, replacing any existing file, and return its writer.

        Args:
            path: The path of the file, relative to the data directory.
            durable: True if the caller will sync the file, so that syncing may start early.
            cached: True if the file will probably be read soon, and should stay in the page cache.
        """

    async def sync(self, path: str) -> None:
        """Make a file's contents survive a power cut. Only `rename` makes its name durable."""

    async def rename(self, source: str, target: str) -> None:
        """Rename a file, and sync its directories so that the new name survives a power cut."""

    async def link(self, source: str, target: str) -> None:
        """Create a hard link at `target`, which must not exist. Nothing is synced."""

    async def remove(self, path: str) -> None:
        """Delete a file, if it exists."""

    async def remove_tree(self, *paths: str) -> None:
        """Delete these directories and their contents. Missing directories are ignored."""

    async def size(self, path: str) -> int | None:
        """Return a file's size in bytes, or None if the file does not exist."""

    async def sizes(self, paths: Sequence[str]) -> Sequence[int | None]:
        """Return the size of each file in bytes, or None if it is missing or inaccessible."""

    async def list(self, directory: str) -> builtins.list[str]:
        """Return the sorted names in a directory, or an empty list if it does not exist."""

    async def space(self) -> Space:
        """Return the free and total space of the file system.

        Even when no space is free, commits and `write` keep working until the reserve for metadata
        is used up (`peerdisco/spec/disk_space.py`).
        """


class CorruptStore(OSError):
    """The file of a `MetadataStore` is damaged, so that restarting the node will not help."""


class MetadataStore(Protocol):
    """A durable ordered map from bytes to bytes, which is changed in atomic batches.

    Reads see only committed batches. The first disk error in a commit or a read *poisons* the
    store. All later commits then raise OSError, because the state of the disk is unknown.
    """

    @property
    def failure(self) -> OSError | None:
        """The disk error after which the store refuses all commits, or None while it works."""

    @property
    def batches(self) -> int:
        """How many non-empty batches `commit` has accepted since the store was opened."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if the key does not exist."""

    def scan(
        self, start: bytes, end: bytes, *, limit: int = 1000, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` (key, value) pairs with start <= key < end, sorted by key."""

    async def commit(self, writes: Sequence[Write]) -> None:
        """Apply a batch of writes atomically, and return once the batch is durable.

        Batches that arrive while another is being synced share the next sync (group commit) and
        are applied in the order in which `commit` was called. Cancelling the caller does not
        withdraw the batch.
        """

    async def shrink(self) -> None:
        """Return the space of deleted values to the file system, as far as that is possible."""

    async def close(self) -> None:
        """Finish all accepted commits and close the files. Calling this again has no effect."""


class PrintSink(Protocol):
    """Receives the standard output and standard error of a process."""

    def write(self, data: bytes, /) -> object:
        """Receive the next bytes that the process has printed."""


class Process(Protocol):
    """A worker process that runs tasks of one job, and exchanges messages with the node."""

    async def send(self, frame: bytes, output: PrintSink) -> None:
        """Send an encoded message to the worker, and direct what it prints from now on to `output`.

        Raises ConnectionError if the worker has exited.
        """

    async def receive(self) -> bytes | None:
        """Return the worker's next message, or None if the worker has exited.

        Whatever the worker printed before the message is passed to the `PrintSink` first.
        """

    def kill(self) -> None:
        """Kill the process and its descendants immediately. Calling this again is harmless."""

    def terminate(self) -> None:
        """Send SIGTERM to the process, but not to its descendants, unless it has exited."""

    async def wait(self) -> int:
        """Wait for the process to exit, and return its status, or -N if signal N killed it."""

    def ran_out_of_memory(self) -> bool:
        """Return True if the operating system killed the process because memory ran out."""

    def end_job(self) -> None:
        """Make the idle process forget its job, so that it can run the tasks of another job."""

    def memory_bytes(self) -> int:
        """Return the current memory usage of the process and its descendants, or 0 if unknown."""

    async def stacks(self) -> bytes:
        """Return the process's stack traces in `faulthandler` format, or b"" after a timeout."""


class Processes(Protocol):
    """Starts worker processes."""

    async def prepare(self) -> None:
        """Do the setup for starting workers now, so the first starts quickly. Raises OSError."""

    async def start_worker(
        self,
        pack: str,
        path: str,
        variables: Variables = (),
        inherited: Variables = (),
        stage: int | None = None,
    ) -> Process:
        """Start a worker for a job. Raises OSError if that fails.

        Args:
            pack: The ID of the serialized job, which contains the job's code.
            path: The path of the serialized job's file.
            variables: Additional environment variables for the worker.
            inherited: If not empty, the base environment to use instead of the node's own.
            stage: The stage of the worker's first task, whose functions may be loaded in advance.
        """

    def forget(self, pack: str) -> None:
        """Free the resources that are kept for starting a job's workers.

        `pack` is the ID of the serialized job. Call this once the job needs no more workers.
        """

    async def close(self) -> None:
        """Kill all worker processes."""


class Exporter(Protocol):
    """A subprocess that generates one preview or download of a job's results or of a tag.

    See `spec/messages/export_messages.py` for its messages.
    """

    async def send(self, frame: bytes) -> None:
        """Send an encoded message to the export process. This does nothing if it has exited."""

    async def receive(self) -> bytes | None:
        """Return the next message from the export process, or None if it has exited."""


type StartExporter = Callable[[int], AbstractAsyncContextManager[Exporter]]
"""Starts an exporter with a memory limit in bytes, for the duration of a block. Raises OSError."""


def no_exporter(_memory_bytes_max: int) -> AbstractAsyncContextManager[Exporter]:
    """Always raise OSError, on a machine that cannot start processes for previews or downloads."""
    raise OSError("this node does not serve previews or downloads")


class Installation(Protocol):
    """Reports which libraries are installed for jobs that do not bring their own environment.

    No library is imported. Results are cached until something is installed or removed. The methods
    raise OSError, which includes TimeoutError, if the lookup fails.
    """

    async def find(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        """Return the version of each of these libraries that is installed, by module name.

        The version is "" for a module without package metadata.
        """

    async def versions(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        """Return the versions of these libraries, of their dependencies, and of `python`.

        The keys are distribution names, as in `Prepared.versions`.
        """


class SameInstallation:
    """A fake `Installation` that reports every library as installed, in the client's version."""

    async def find(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        return {library.module: library.version for library in libraries}

    async def versions(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        return {library.name: library.version for library in libraries if library.name}


type ReadBlob = Callable[[str], AbstractAsyncContextManager[AsyncIterator[bytes]]]
"""A function that opens the DDFS blob with the given ID as a stream of bytes."""
type OnProgress = Callable[[str], object]
"""A callback that receives a progress message for the job's events, with credentials masked."""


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
                "environments.builds_max must be 1 or more; to disable job environments, use "
                "--no-environments"
            )


class NoEnvironment(Exception):
    """Raised when this node cannot provide the Python environment that a job requests.

    The message gives the reason and a remedy.
    """


@dataclass(frozen=True, slots=True)
class Prepared:
    """A Python environment that is ready to run tasks. Its contents never change.

    Attributes:
        processes: Starts workers in the environment.
        python: The interpreter's full version, such as `3.13.1`.
        versions: The versions of the installed distributions, by normalized name (PEP 503).
    """

    processes: Processes
    python: str
    versions: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class EnvironmentState:
    """The status of a job's Python environment, which is being built or is ready for workers."""

    name: str
    is_ready: bool
    is_in_use: bool


class Environments(Protocol):
    """Builds and caches the Python environments that jobs request with `packages=`."""

    async def run(self) -> None:
        """Build and delete jobs' Python environments until cancelled, then stop their processes."""

    def prepare(
        self, environment: Environment, read_blob: ReadBlob, on_progress: OnProgress
    ) -> AbstractAsyncContextManager[Prepared]:
        """Build or reuse an environment, and protect it from removal while the block runs.

        Entering the block raises NoEnvironment if the build fails. Concurrent callers share one
        build and its failure, but a later call tries again. If the environment was used recently,
        entering neither waits nor reports progress.
        """

    def states(self) -> Sequence[EnvironmentState]:
        """Return the status of each environment that is being prepared or ready for workers."""


class NoEnvironments(Environments):
    """An `Environments` that builds nothing, and refuses every request with `reason`."""

    def __init__(self, reason: str = "this node does not build environments") -> None:
        self._reason = reason

    async def run(self) -> None:
        pass

    @override
    def prepare(
        self, environment: Environment, read_blob: ReadBlob, on_progress: OnProgress
    ) -> AbstractAsyncContextManager[Prepared]:
        raise NoEnvironment(self._reason)

    def states(self) -> Sequence[EnvironmentState]:
        return ()


class DeployRun(Protocol):
    """One run of `peerdisco deploy --json`."""

    def poll(self) -> tuple[int | None, bytes]:
        """Return the exit status, which is None while the run continues, and its output so far."""

    def close(self) -> None:
        """Stop the run if it has not finished, and discard its output."""


class Deployer(Protocol):
    """Deploys nodes to other machines, with this node's ssh key."""

    def start(self, arguments: Sequence[str], client: str) -> DeployRun:
        """Start `peerdisco deploy` for the cluster in a connection string. Raises OSError."""


async def no_installer() -> AsyncGenerator[bytes]:
    """Always raise OSError, on a machine that cannot package peerdisco for other machines."""
    raise OSError("this node cannot create an installer")
    yield b""  # makes this function a generator


class TransportSecurity(Protocol):
    """Authenticates nodes to each other on TCP connections.

    Real nodes use mutual TLS. The simulator uses authenticated plaintext, since OpenSSL's
    randomness cannot be replayed.
    """

    def server_context(self) -> ssl.SSLContext | None:
        """Return the TLS context for accepting peers, or None for plaintext."""

    def client_context(self) -> ssl.SSLContext | None:
        """Return the TLS context for connecting to peers, or None for plaintext."""

    def browser_context(self, hosts: Sequence[str]) -> ssl.SSLContext | None:
        """Return the TLS context for serving clients under these names, or None for plaintext."""

    def request_headers(self, server: str) -> Mapping[str, str]:
        """Return the HTTP headers that let the receiver's `identify` recognize this node.

        `server` is the TLS host name of the intended receiver. Any other node refuses the request,
        which matters when a new node has taken over the address of an old node.
        """

    def identify(self, headers: Mapping[str, str], connection: ssl.SSLObject | None) -> str | None:
        """Return the authenticated node ID of a request's sender, or None if there is none."""


class Movers(Protocol):
    """Hands large transfers to separate processes, called *movers*, that copy and hash bytes.

    A transfer may stop at any point, for example because the mover died, a file is damaged, or a
    node does not respond. Such a failure is logged but not raised. The caller must then transfer
    the rest itself, and so encounters any real error directly.

    There is one exception. If a mover dies while it uses a client's connection, the number of
    transferred bytes is unknown. The connection is then aborted, and ConnectionResetError is
    raised. The connection is also aborted if the caller stops iterating early.
    """

    @property
    def bytes_min(self) -> int:
        """The smallest transfer, in bytes, that is worth handing to a data transfer process."""

    def running(self) -> AbstractAsyncContextManager[None]:
        """Return a context manager within which data transfer processes may run.

        They are stopped when its block ends.
        """

    def takes(self, client: asyncio.Transport) -> bool:
        """Return True if a data transfer process can take over this client connection now.

        That is never the case with TLS, because a TLS session cannot move to another process.
        """

    def copy(
        self,
        node: str,
        ranges: Sequence[FileRange],
        target: FileWriter | asyncio.Transport | None,
        hashes: Sequence[bytes] = (),
    ) -> AsyncGenerator[int]:
        """Copy ranges of `node`'s files to `target`, yielding the number of new bytes as it goes.

        The target is a file to append to, a client's connection, or None to discard the bytes. If
        the copy stops early, a file may contain more bytes than were yielded, and the caller's next
        writes overwrite them. Raises OSError if the file cannot be synced.

        If `hashes` is given, each range's BLAKE3 hash must start with the corresponding entry. This
        is checked before the last MiB of the range is written.
        """

    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        """Return the concatenated BLAKE3 hashes of ranges of this node's files.

        If the data transfer process stops early, the last hashes are missing.
        """

    def receive(
        self, client: asyncio.Transport, head: bytes, size: int, file: FileWriter
    ) -> AsyncGenerator[Written | bytes]:
        """Write an upload of `size` bytes to a file. The caller must pause reading from `client`.

        `head` is the start of the upload, which the caller has already read. Progress is yielded as
        `Written`, and the caller must `skip` those bytes in the file. If the data transfer process
        stops early, it has written a whole number of MiB. Any further bytes that it received are
        yielded last.
        """

    def fetch(self, wanted: WebRange, file: FileWriter) -> AsyncGenerator[int]:
        """Download a byte range from a web server, and append it to a file.

        This yields the number of new bytes as it goes, and may stop early. It raises the same
        errors as `copy`.
        """

    async def merge(
        self, members: Sequence[Member], starts: Sequence[int], file: FileWriter
    ) -> bytes | None:
        """Combine many small shuffle outputs into the empty `file`, grouped by reading task.

        Returns the encoded position of each reading task's data, or b"" if merging is not
        worthwhile. Returns None if the data transfer process stops early, and the caller's next
        writes then overwrite the file. `spec/shuffle/merges.py` describes the format.
        """

    def serve(self, peer: str, descriptor: int) -> None:
        """Hand a connection from `peer` to a data transfer process, which serves its file reads.

        The descriptor is duplicated, so the caller must still close it. Raises OSError.
        """

    def relay(self, client: int, daemon: int) -> None:
        """Let a data transfer process accept TLS on `client`, and forward plaintext to `daemon`.

        The descriptors are duplicated, so the caller must still close them. Raises OSError.
        """


class NoMovers(Movers):
    """A `Movers` without data transfer processes, so callers transfer all data themselves."""

    bytes_min = sys.maxsize

    def running(self) -> AbstractAsyncContextManager[None]:
        return nullcontext()

    @override
    def takes(self, client: asyncio.Transport) -> bool:
        return False

    @override
    async def copy(
        self,
        node: str,
        ranges: Sequence[FileRange],
        target: FileWriter | asyncio.Transport | None,
        hashes: Sequence[bytes] = (),
    ) -> AsyncGenerator[int]:
        yield 0

    @override
    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        return b""

    @override
    async def receive(
        self, client: asyncio.Transport, head: bytes, size: int, file: FileWriter
    ) -> AsyncGenerator[Written | bytes]:
        yield head

    @override
    async def fetch(self, wanted: WebRange, file: FileWriter) -> AsyncGenerator[int]:
        yield 0

    @override
    async def merge(
        self, members: Sequence[Member], starts: Sequence[int], file: FileWriter
    ) -> bytes | None:
        return None

    @override
    def serve(self, peer: str, descriptor: int) -> None:
        raise OSError("this node has no data transfer processes")

    @override
    def relay(self, client: int, daemon: int) -> None:
        raise OSError("this node has no data transfer processes")


class PeerPort(Protocol):
    """The interface through which simulated data transfer processes stream between nodes.

    It is a subset of `Peers`. Real data transfer processes have their own connections.
    """

    me: str
    security: TransportSecurity
    address_of: Callable[[str], Address | None]

    def fetch(
        self, peer: str, method: str, body: bytes, *, timeout: float
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Send a request to a peer, and open its response as a stream of bytes."""

    def serve_fetch(
        self, method: str, handler: Callable[[str, bytes], AsyncIterator[bytes]]
    ) -> None:
        """Register the handler that streams the responses to `fetch` requests for `method`."""


@dataclass(frozen=True, slots=True)
class MachineUsage:
    """The CPU time and memory that a node uses. Unknown values are 0.

    Attributes:
        node_cpu_s: The total CPU time of the daemon and its movers (data transfer processes).
        node_memory_bytes: The resident memory of the daemon and its movers.
        tasks_cpu_s: The total CPU time of the daemon's other descendants, including exited ones.
        tasks_memory_bytes: The resident memory of those descendants. Shared pages count repeatedly.
        cpus, memory_bytes, memory_available_bytes: The figures for the whole machine.
        loop_lag_s: The longest delay of an event loop timer in the last minute.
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
    """The total and free memory of a machine, or of a control group with a memory limit.

    Attributes:
        free_bytes: This includes memory that the kernel can reclaim, such as the page cache.
        swap_bytes: The swap space that is still available.
    """

    total_bytes: int
    free_bytes: int
    swap_bytes: float = 0


class Meter(Protocol):
    """Measures the resource usage of a node's processes."""

    async def run(self) -> None:
        """Sample the event loop's lag until cancelled."""

    async def measure(self) -> MachineUsage:
        """Return the current usage. A very recent measurement may be reused."""


class NoMeter:
    """A `Meter` that reports zeros, for a machine without real processes."""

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
    """Gives the node access to its own log output."""

    def recent(self) -> Sequence[LogLine]:
        """Return a limited number of the latest lines, oldest first. Long lines are truncated."""

    def name_node(self, node: str, name: str) -> None:
        """Show `name` instead of the ID `node` in all later log lines."""

    def count_dropped(self) -> int:
        """Return how many lines could not be written to standard error."""


class NoLog(Log):
    """A `Log` that keeps nothing, for a node that does not control its process's logging."""

    def recent(self) -> Sequence[LogLine]:
        return ()

    def count_dropped(self) -> int:
        return 0

    @override
    def name_node(self, node: str, name: str) -> None:
        pass


@dataclass(frozen=True, slots=True)
class Setting:
    """An option or a setting of a node, as `peerdisco config` lists it.

    Attributes:
        name: The option's name without leading dashes, or `set.NAME` for a `--set` setting.
        value: The configured value, or None if the node chooses the value itself.
        origin: The file or environment variable that set the value, `command line` or `default`.
        default: The default value, or None if the node chooses the value itself.
    """

    name: str
    value: str | int | float | bool | None
    origin: str
    default: str | int | float | bool | None = None
    meaning: str = ""


class SettingLookup(Protocol):
    """Returns the value of a setting on this machine."""

    def __call__[T](self, name: str, default: T) -> T:
        """Return the value of the setting `name`, or `default` if it is not overridden."""


def default_setting[T](name: str, default: T) -> T:
    """Return `default`. This is the `SettingLookup` of a machine without overrides."""
    del name
    return default


@dataclass(frozen=True, slots=True)
class Machine:
    """A node's interface to its real or simulated machine: disk, processes, clock and randomness.

    It covers everything that the node needs from the outside, except for the event loop.

    Attributes:
        disk: The files in the node's data directory.
        open_store: Opens one of the node's metadata stores by name, "log" or "index".
        rng: Returns a random generator for a name. In the simulator, the name and the seed
            determine its values. Never use it for keys.
        entropy: Returns the given number of unpredictable bytes, for keys, salts and tokens.
        wall_time: Returns the seconds since the epoch. Do not use this to order events.
        transport_security: Creates the `TransportSecurity` from the cluster secret and the node's
            private key, each 32 raw bytes.
        from_own_user: Given the client and server addresses of a local connection, returns True if
            the client runs as root or as the node's user.
        setting: Looks up the value of a setting; see `with_overrides`.
        movers: Creates the node's data transfer processes.
        own_host: Returns the machine's current IP address, given its previous address.
        environments: Builds and caches the Python environments of jobs.
        installation: Reports the libraries that are available to jobs without an environment.
        installer: The command that installs a library on this node; see `host/installer.py`.
        platform: Determines which wheels run here; see `host/hardware/own_platform.py`.
        build: A hash of the node's source code; see `host/own_build.py`. It is empty in the
            simulator, where an unrelated edit must not change a run.
        memo_store: Returns the store for memoized results, given their name and owner. If this is
            None, they are stored in tags.
        program_environment: For an embedded node, returns its program's environment variables.
        check_tag: Is called with a tag's name and `is_change` before each use of the tag. An
            embedded node may raise TagRefused.
        meter: Measures the CPU time and memory of the node and its tasks.
        memory_levels: Returns the free memory under each limit that applies to the node. The result
            is empty if that is unknown.
        proxy_for: Returns the proxy for a webhook's URL, or None. Raises OSError.
        while_slow: Retries a step of joining the cluster while a seed node is slow to respond; see
            `join_retries.py`.
        options: Returns the options that the node was started with, and the overridden settings.
        start_exporter: Starts a process that produces a preview or a download.
        deployer: Deploys other nodes. It is None unless the operator gave this node an ssh key.
        pack_installer: Yields the node's code as one self-installing file. Raises OSError.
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
    file_view: str = ""
    memo_store: Callable[[str, str], MemoStore] | None = None
    program_environment: Callable[[], Mapping[str, str]] | None = None
    check_tag: Callable[..., None] = lambda *_, **__: None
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
    pack_installer: Callable[[], AsyncGenerator[bytes]] = no_installer


def with_overrides[C: DataclassInstance](setting: SettingLookup, component: str, config: C) -> C:
    """Return the dataclass `config` with its numeric fields overridden by the machine's settings.

    For example, the setting `raft.append_bytes_max` overrides the field `append_bytes_max` if
    `component` is "raft". Nested dataclasses are handled recursively. A value must keep its type,
    and the dataclass itself is responsible for rejecting invalid values.
    """
    changes: dict[str, object] = {}
    for config_field in dataclasses.fields(config):
        name = f"{component}.{config_field.name}"
        value = getattr(config, config_field.name)
        if dataclasses.is_dataclass(value) and not isinstance(value, type):
            new_value: object = with_overrides(setting, name, value)
        elif type(value) in (int, float):
            new_value = setting(name, value)
        else:
            continue
        if new_value is not value:
            assert type(new_value) is type(value), f"{name} is a {type(value).__name__}"
            changes[config_field.name] = new_value
    return dataclasses.replace(config, **changes) if changes else config
