"""Reads and rewrites stored memoized results, and converts their keys after an upgrade.

The arguments of a call are stored with its result, so a key can be computed again without the old
Python or library. The new versions are recorded only if that succeeds for every result. Otherwise,
the coordinator refuses to pay for an argument that is not found (`limits/provenance.py`).
"""

import gc
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress

from msgspec.structs import replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, NotFound, Refused
from peerdisco.client.jobs.progress import show_step
from peerdisco.client.opening import read_blob
from peerdisco.client.transport.forking import PICKLING
from peerdisco.dataflow.remembered import Pickled
from peerdisco.host.storage.folder_memo_store import FolderMemoStore, folder_of
from peerdisco.jobpack import PYTHON
from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.class_ids import NAME_CHARACTERS
from peerdisco.program.modules import own_modules_by_value, own_names
from peerdisco.program.pickling import is_picklable
from peerdisco.spec.calls.call_limits import CallLimits, Result
from peerdisco.spec.calls.remembered import (
    CLASS,
    CODE,
    EXTENSION,
    KEY_FORMAT,
    KEYS,
    OLD_KEY_FORMAT,
    SEPARATOR,
    UNCONVERTED,
    VERSIONS_NOTE,
    Listing,
    encode_note,
    read_versions,
    results_in,
    run_of,
)
from peerdisco.spec.wire_versions import OLDEST_RELEASE, Feature, supports
from peerdisco.worker.calls.keys import Identity, identify
from peerdisco_common.rest.file_names import file_url
from peerdisco_common.urls import blob_id


def listing_of(cluster: Cluster, name: str) -> Listing:
    """Return a `Listing` of the files that hold the memoized results for a `remember` name."""
    if cluster.ends_with_us:
        return FolderMemoStore(name).listing()
    with suppress(NotFound):
        tag = cluster.tag(name)
        runs = tuple(urls[0] for urls in tag.urls if urls)
        attributes = cluster.attributes(name)
        return Listing(runs, attributes.get(CODE, ""), tag.version, attributes)
    return Listing()


class StoredResults:
    """The files of one `remember` name: a tag, or a local folder if there is no cluster."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._name = name

    def read(self, run: str) -> Iterator[Result]:
        """Yield the results in one file."""
        if self._cluster.ends_with_us:
            return results_in((folder_of(self._name) / run).read_bytes())
        return results_in(read_blob(self._cluster, run))

    def rewrite(self, listing: Listing, new_keys: Mapping[bytes, bytes | None]) -> None:
        """Give results new keys, and delete those whose new key is None.

        Raises Refused if the tag has changed since it was listed.
        """
        entries = []
        for run in listing.runs:
            results = list(self.read(run))
            kept = [
                replace(result, key=key)
                for result in results
                if (key := new_keys.get(result.key, result.key))
            ]
            if kept == results:
                entries.append(run)
            elif self._cluster.ends_with_us:
                FolderMemoStore(self._name).replace(run, run_of(kept) if kept else b"")
            elif kept:
                entries.append(self.put(kept))
        if not self._cluster.ends_with_us:
            self.write_tag(entries, listing.version)

    def put(self, results: list[Result]) -> str:
        """Upload a file of results, and return its URL."""
        return self._cluster.put_blob(run_of(results), tag=self._name).url

    def write_tag(self, runs: list[str], version: int) -> None:
        """Replace the files of the tag. Raises Refused unless the tag still has this version."""
        entries = [
            (run, file_url(blob_id(run), f"{blob_id(run)[3:15]}.{EXTENSION}", 0)) for run in runs
        ]
        self._cluster.replace(self._name, entries, if_version=version)

    def write_versions(self, versions: Mapping[str, str]) -> None:
        """Record for which versions the keys are valid."""
        if self._cluster.ends_with_us:
            FolderMemoStore(self._name).write_note(VERSIONS_NOTE, encode_note(versions))
        else:
            self._cluster.set_attribute(self._name, VERSIONS_NOTE, encode_note(versions))


def update_keys(cluster: Cluster, limits: CallLimits, listing: Listing, *, trusted: bool) -> bool:
    """Convert or verify the stored keys if an upgrade may have changed them.

    Returns True if the job must run on nodes that compute keys of `KEY_FORMAT`. Raises BadJob if
    the nodes are too old to find the results.
    """
    recorded = read_versions(listing)
    changed = {
        name
        for name, versions in recorded.items()
        if not name.startswith(CLASS) and _find_own_version(name) not in versions.split(SEPARATOR)
    }
    if not (changed and (limits.accepts_old or recorded[KEYS] == OLD_KEY_FORMAT)):
        return recorded[KEYS] != OLD_KEY_FORMAT
    stored = StoredResults(cluster, limits.remember)
    if recorded[KEYS] == OLD_KEY_FORMAT and "Python" not in changed and _has_old_nodes(cluster):
        # The job runs on those nodes. Their keys depend on how the client's release pickles code.
        results = (result for run in listing.runs for result in stored.read(run))
        if "Python" in recorded and any(map(_may_contain_code, results)):
            raise BadJob(
                f"nodes of peerdisco {OLDEST_RELEASE} might not find the results in "
                f"{limits.remember!r} for this program's arguments, and would pay for them again. "
                f"Upgrade all nodes first, or submit the job with peerdisco {OLDEST_RELEASE}"
            )
        return False
    show_step(f"checking the keys in {limits.remember}")
    # If another job writes meanwhile, or this user may not, the coordinator's refusal remains.
    with suppress(Refused, FileNotFoundError), PICKLING, own_modules_by_value():
        _convert(stored, listing, recorded, limits, trusted)
    return True


def _find_own_version(name: str) -> str:
    """Return this program's value for an entry of `VERSIONS_NOTE`, or "" if it has none."""
    library = getattr(sys.modules.get(name), "__version__", "")
    return {KEYS: KEY_FORMAT, "Python": PYTHON}.get(name, str(library))


def _has_old_nodes(cluster: Cluster) -> bool:
    return not (
        cluster.ends_with_us or supports(cluster.status().facts.wire, Feature.PORTABLE_KEYS)
    )


def _may_contain_code(result: Result) -> bool:
    if not result.arguments:  # They were too large to store.
        return True
    return internals.MODULE.encode() in Pickled.decoded(result.arguments, trusted=False).data


def _convert(
    stored: StoredResults,
    listing: Listing,
    recorded: dict[str, str],
    limits: CallLimits,
    trusted: bool,
) -> None:
    _register_inner_classes()
    is_old_format = recorded[KEYS] != KEY_FORMAT
    moved: dict[bytes, Identity] = {}
    versions = {KEYS: KEY_FORMAT}
    is_complete = True
    for result in (result for run in listing.runs for result in stored.read(run)):
        identity = _identify_again(result, trusted)
        # Old keys included the code of classes, so only the user can say that these are the same.
        if identity is None or (_list_classes(identity) and not limits.accepts_old):
            is_complete = False
            continue
        versions |= identity.versions
        if identity.key != result.key and is_old_format and KEYS in identity.versions:
            moved[result.key] = identity
        elif identity.key != result.key:  # The tasks' libraries may differ from this program's.
            is_complete = False
    counts = Counter(identity.key for identity in moved.values())
    # Results that were computed with several versions of a class are not interchangeable.
    new_keys = {
        key: identity.key
        for key, identity in moved.items()
        if counts[identity.key] == 1 or not _list_classes(identity)
    }
    if new_keys:
        stored.rewrite(listing, new_keys)
    if is_complete and len(new_keys) == len(moved):
        earlier = {} if moved else recorded | {KEYS: KEY_FORMAT}
        # The hashes of classes are left to the tasks, which see them as the calls do.
        recorded = {
            name: SEPARATOR.join(sorted({own, *earlier.get(name, own).split(SEPARATOR)}))
            for name, own in versions.items()
            if not name.startswith(CLASS)
        } | {name: code for name, code in recorded.items() if name.startswith(CLASS)}
    elif is_old_format:
        recorded[KEYS] = UNCONVERTED
    stored.write_versions(recorded)


def _register_inner_classes() -> None:
    """Pickle the program's nested and local classes, because only then can a loader find them."""
    own = own_names()
    for kind in gc.get_objects():
        if (
            issubclass(type(kind), type)
            and "." in kind.__qualname__
            and str(kind.__module__) in own
        ):
            is_picklable(kind)


def _identify_again(result: Result, trusted: bool) -> Identity | None:
    """Compute a stored result's key as a task would now, or return None if that is impossible."""
    with suppress(Exception):  # The arguments may be missing, and the user's classes may raise.
        pickled = Pickled.decoded(result.arguments, trusted=trusted)
        # Only this program's classes, and not stored definitions, show what tasks will receive.
        pickled = pickled._replace(classes=dict.fromkeys(pickled.classes, b""))
        identity = identify(pickled.loaded(trusted=trusted), reads_files=False)
        # Classes are loaded by their names, which may meanwhile belong to other classes.
        has_same_classes = _list_classes(identity) == {
            key[:NAME_CHARACTERS] for key in pickled.classes
        }
        return identity if has_same_classes and not identity.has_code else None
    return None


def _list_classes(identity: Identity) -> set[str]:
    """Return the ID prefixes of the user's classes in a call's arguments."""
    return {name[-NAME_CHARACTERS:] for name in identity.versions if name.startswith(CLASS)}
