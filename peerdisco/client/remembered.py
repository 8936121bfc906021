"""`Remembered`, which deletes selected memoized results and uploads local results to a cluster."""

from collections.abc import Callable
from typing import Any

from peerdisco.client.errors import BadInput
from peerdisco.client.remembered_keys import StoredResults, listing_of
from peerdisco.client.resolve import Peer, connect
from peerdisco.dataflow.errors import TRUST_HINT, UnsafeRecord
from peerdisco.dataflow.remembered import Pickled
from peerdisco.host.storage.folder_memo_store import FolderMemoStore, folder_of
from peerdisco.spec.amounts import BadOption
from peerdisco.spec.calls.call_limits import Result
from peerdisco.spec.calls.call_options import checked_limits
from peerdisco.spec.calls.remembered import (
    CODE,
    KEY_FORMAT,
    KEYS,
    OLD_KEY_FORMAT,
    read_versions,
    results_in,
)


class Remembered:
    """The memoized results that jobs have stored with `remember=name`.

    Args:
        name: The name that the jobs passed as `remember`.
        peer: The `host:port` of any node, or a client string. See `connect` for the default.
        trusted: Whether to unpickle objects that could run code, as for `result_iterator`.

    Example:
        >>> import peerdisco
        >>> list(peerdisco.map(len, ["a", "bb"], remember="lengths"))
        [1, 2]
        >>> peerdisco.Remembered("lengths").forget(lambda word, length: length > 1)
        1
    """

    def __init__(self, name: str, peer: Peer = None, *, trusted: bool = False) -> None:
        try:
            self._name: str = checked_limits({"remember": name or ""})["remember"]
        except BadOption as error:
            raise BadInput(str(error)) from None
        self._cluster = connect(peer)
        self._stored = StoredResults(self._cluster, self._name)
        self._is_trusted = trusted or self._cluster.ends_with_us

    def forget(self, where: Callable[[Any, Any], object]) -> int:
        """Delete the memoized results that match a condition, and return how many were deleted.

        Args:
            where: A function `where(argument, result)` that returns True for the results to delete.
                If the call had several arguments, they are passed as a tuple. If `where` raises an
                exception, nothing is deleted.

        Raises:
            BadInput: No results are stored under this name.
            Refused: A job stored new results during the call.
        """
        listing = listing_of(self._cluster, self._name)
        if not listing.code:
            raise BadInput(f"there are no remembered results with the name {self._name!r}")
        keys = {
            result.key
            for run in listing.runs
            for result in self._stored.read(run)
            if where(*self._load(result))
        }
        if keys:
            self._stored.rewrite(listing, dict.fromkeys(keys))
        return len(keys)

    def upload(self) -> int:
        """Copy memoized results from this machine to the cluster, and return how many were new.

        Programs that run without a cluster store their results in a local directory. Upload those
        results when you move the program to a cluster.

        Raises:
            BadInput: This machine has no results under the name, or the results in the cluster
                belong to a different function.
        """
        cluster = self._cluster
        name = self._name
        if cluster.ends_with_us:
            raise BadInput("upload() needs a cluster: pass peer=, or set PEERDISCO")
        local = FolderMemoStore(name).listing()
        remote = listing_of(cluster, name)
        if not local.runs:
            raise BadInput(f"there are no remembered results in {folder_of(name)}")
        if remote.runs and remote.code != local.code:
            raise BadInput(
                f"the tag {name!r} was not created by the same function as the results in "
                f"{folder_of(name)}: to replace the tag, first run `peerdisco ddfs rm {name}`"
            )
        if not remote.runs:
            cluster.append(name, [])
            for key, value in {**local.notes, CODE: local.code}.items():
                cluster.set_attribute(name, key, value)
            remote = listing_of(cluster, name)
        elif read_versions(local)[KEYS] != KEY_FORMAT:
            self._stored.write_versions(read_versions(remote) | {KEYS: OLD_KEY_FORMAT})
            remote = listing_of(cluster, name)
        keys = {result.key for run in remote.runs for result in self._stored.read(run)}
        count_before = len(keys)
        entries = list(remote.runs)
        for run in local.runs:
            results = results_in((folder_of(name) / run).read_bytes())
            if new := [result for result in results if result.key not in keys]:
                keys.update(result.key for result in new)
                entries.append(self._stored.put(new))
        self._stored.write_tag(entries, remote.version)
        return len(keys) - count_before

    def _load(self, result: Result) -> tuple[Any, Any]:
        def load(data: bytes) -> Any:
            return Pickled.decoded(data, trusted=self._is_trusted).loaded(trusted=self._is_trusted)

        try:
            arguments = load(result.arguments) if result.arguments else (None,)
            value = load(result.value)
        except UnsafeRecord as error:
            remedy = "use Remembered(..., trusted=True) if you trust every node of this cluster"
            raise UnsafeRecord(str(error).replace(TRUST_HINT, remedy)) from None
        return arguments[0] if len(arguments) == 1 else arguments, value
