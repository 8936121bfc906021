"""`Remembered`: forgets selected results of a `remember` name, and moves results to a cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from peerdisco.client.call_limits import listing_of
from peerdisco.client.errors import BadInput
from peerdisco.client.resolve import Peer, connect
from peerdisco.dataflow.errors import TRUST_HINT, UnsafeRecord
from peerdisco.dataflow.remembered import Pickled
from peerdisco.host.storage.folder_shelf import FolderShelf, folder_of
from peerdisco.spec.amounts import BadOption
from peerdisco.spec.call_limits import Result
from peerdisco.spec.call_options import checked_limits
from peerdisco.spec.remembered import CODE, EXTENSION, results_in, run_of
from peerdisco_common.rest.file_names import file_url
from peerdisco_common.urls import blob_id


class Remembered:
    """The results that jobs have stored with `remember=name`.

    Args:
        name: What the jobs have passed as `remember`.
        peer: `host:port` of any node, or a client string; see `connect`.
        trusted: Also load objects that could run code, as with `result_iterator`.
    """

    def __init__(self, name: str, peer: Peer = None, *, trusted: bool = False) -> None:
        try:
            self._name: str = checked_limits({"remember": name or ""})["remember"]
        except BadOption as error:
            raise BadInput(str(error)) from None
        self._cluster = connect(peer)
        self._is_trusted = trusted or self._cluster.ends_with_us

    def forget(self, where: Callable[[Any, Any], object]) -> int:
        """Forget the results for which `where(argument, result)` is true, and return how many.

        Several arguments are passed as a tuple. If `where` raises, nothing is forgotten. Raises
        BadInput if the name has no results, and Refused if a job stores some meanwhile.
        """
        listing = listing_of(self._cluster, self._name)
        if not listing.code:
            raise BadInput(f"there are no remembered results with the name {self._name!r}")
        keys: set[bytes] = set()
        for run in listing.runs:
            keys.update(result.key for result in self._read(run) if where(*self._load(result)))
        if not keys:
            return 0
        entries = []
        for run in listing.runs:
            results = list(self._read(run))
            kept = [result for result in results if result.key not in keys]
            if len(kept) == len(results):
                entries.append(run)
            elif self._cluster.ends_with_us:
                FolderShelf(self._name).replace(run, run_of(kept) if kept else b"")
            elif kept:
                entries.append(self._put(kept))
        if not self._cluster.ends_with_us:
            self._list(entries, listing.version)
        return len(keys)

    def upload(self) -> int:
        """Copy the results that programs without a cluster have stored here to the cluster.

        Returns how many the cluster lacked. Raises BadInput if there are none on this machine, or
        if the cluster has those of another function.
        """
        cluster, name = self._cluster, self._name
        if cluster.ends_with_us:
            raise BadInput("upload() needs a cluster: pass peer=, or set PEERDISCO")
        local, remote = FolderShelf(name).listing(), listing_of(cluster, name)
        if not local.runs:
            raise BadInput(f"there are no remembered results in {folder_of(name)}")
        if remote.runs and remote.code != local.code:
            raise BadInput(
                f"the tag {name!r} was not made by the same function as {folder_of(name)}: to "
                f"replace it, first run `peerdisco ddfs rm {name}`"
            )
        if not remote.runs:
            cluster.append(name, [])
            for key, value in {**local.notes, CODE: local.code}.items():
                cluster.set_attribute(name, key, value)
            remote = listing_of(cluster, name)
        keys = {result.key for run in remote.runs for result in self._read(run)}
        count_before = len(keys)
        entries = list(remote.runs)
        for run in local.runs:
            results = results_in((folder_of(name) / run).read_bytes())
            if new := [result for result in results if result.key not in keys]:
                keys.update(result.key for result in new)
                entries.append(self._put(new))
        self._list(entries, remote.version)
        return len(keys) - count_before

    def _read(self, run: str) -> Iterator[Result]:
        if self._cluster.ends_with_us:
            return results_in((folder_of(self._name) / run).read_bytes())
        with self._cluster.open_blob(blob_id(run)) as blob:
            return results_in(blob.read())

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

    def _put(self, results: list[Result]) -> str:
        return self._cluster.put_blob(run_of(results), tag=self._name).url

    def _list(self, runs: list[str], version: int) -> None:
        entries = [
            (run, file_url(blob_id(run), f"{blob_id(run)[3:15]}.{EXTENSION}", 0)) for run in runs
        ]
        self._cluster.replace(self._name, entries, if_version=version)
