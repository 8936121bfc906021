"""The methods of `Cluster` that inspect and maintain its storage."""

from peerdisco.client.request_parts import (
    COUNT_TIMEOUT_S,
)
from peerdisco.client.transport.session import RESPONSE_TIMEOUT_S, Session
from peerdisco_common.rest.space import (
    TreePage,
)
from peerdisco_common.rest.upkeep import (
    CollectionAction,
    CollectionRequest,
    CollectionView,
    FoundView,
    LayoutPlan,
    LayoutRequest,
    LayoutView,
    LostFilesPage,
    QuotaList,
    QuotaView,
    ScrubView,
    StorageView,
    UsageView,
)


class StorageUpkeep:
    """Requests about garbage collection, the storage layout, scrubs, usage and quotas."""

    session: Session

    def collection(self) -> CollectionView:
        """Return the status of the most recent garbage collection."""
        return self.session.call("GET", "/api/v1/gc", CollectionView)

    def collect(self, action: CollectionAction) -> CollectionView:
        """Start a garbage collection or a dry run, or pause or resume garbage collection.

        The action `now` frees the space of permanently deleted tags without the usual waits. Call
        `collection` to follow the progress.
        """
        request = CollectionRequest(action=action)
        return self.session.call("POST", "/api/v1/gc", CollectionView, value=request)

    def layout(self) -> LayoutView:
        """Return the storage layout: which nodes store data, and how much each node holds."""
        return self.session.call("GET", "/api/v1/layout", LayoutView, timeout_s=COUNT_TIMEOUT_S)

    def plan_layout(self, change: LayoutRequest) -> LayoutPlan:
        """Return how much data a change to the storage layout would move, without applying it."""
        path = "/api/v1/layout/plan"
        return self.session.call("POST", path, LayoutPlan, value=change, timeout_s=COUNT_TIMEOUT_S)

    def change_layout(self, change: LayoutRequest) -> LayoutView:
        """Apply a change to the storage layout, such as draining a node, and return the layout."""
        path = "/api/v1/layout"
        return self.session.call("POST", path, LayoutView, value=change, timeout_s=COUNT_TIMEOUT_S)

    def storage(self) -> StorageView:
        """Return each node's disk usage and current storage activity."""
        return self.session.call("GET", "/api/v1/storage", StorageView, timeout_s=COUNT_TIMEOUT_S)

    def scrubs(self) -> ScrubView:
        """Return each node's progress in verifying the checksums of its stored data."""
        return self.session.call("GET", "/api/v1/scrub", ScrubView)

    def scrub(self) -> ScrubView:
        """Start a scrub, in which every node verifies the checksums of all its stored data."""
        return self.session.call("POST", "/api/v1/scrub", ScrubView)

    def lost_files(self, *, prefix: str = "", after: str = "") -> LostFilesPage:
        """Check one page of tags for files that no responding node has.

        Pass the previous page's `next` as `after` to continue.
        """
        query = {"prefix": prefix, "after": after}
        path = "/api/v1/lost-files"
        return self.session.fetch_listing(
            lambda: self.session.call(
                "GET", path, LostFilesPage, query=query, timeout_s=COUNT_TIMEOUT_S
            ),
            lambda page: page.is_complete,
        )

    def usage(self, prefix: str = "", owner: str = "") -> UsageView:
        """Return the storage space used by the tags with the given name prefix or owner."""
        query = {"prefix": prefix, "owner": owner}
        path = "/api/v1/usage"
        return self.session.call("GET", path, UsageView, query=query, timeout_s=COUNT_TIMEOUT_S)

    def tag_tree(
        self,
        prefix: str = "",
        *,
        sort: str = "size",
        first: int = 0,
        limit: int = 100,
        wait_s: float = 5.0,
        refresh: bool = False,
    ) -> TreePage:
        """Return the sizes of the tags and name prefixes below a prefix, like `du` for tags.

        The sizes come from a cached count. The result's `tags_read` is None unless a count is still
        running.

        Args:
            prefix: The name prefix to list.
            sort: The sort order, either `size` or `name`.
            first: The position at which the page starts.
            limit: The maximum number of entries in the page.
            wait_s: How many seconds to wait for a running count.
            refresh: Whether to start a new count.
        """
        query = {"prefix": prefix, "sort": sort, "first": first, "limit": limit}
        query |= {"wait_s": wait_s, "refresh": int(refresh)}
        path = "/api/v1/usage/tree"
        timeout_s = RESPONSE_TIMEOUT_S + wait_s
        return self.session.call("GET", path, TreePage, query=query, timeout_s=timeout_s)

    def quotas(self) -> tuple[QuotaView, ...]:
        """Return all storage quotas and their current usage."""
        path = "/api/v1/quotas"
        return self.session.call("GET", path, QuotaList, timeout_s=COUNT_TIMEOUT_S).quotas

    def set_quota(self, quota: QuotaView) -> None:
        """Set the limits of a storage quota. A limit of None keeps its current value."""
        self.session.command("PUT", "/api/v1/quotas", value=quota)

    def remove_quota(self, kind: str, name: str) -> None:
        """Remove a storage quota, if it exists."""
        self.session.command("DELETE", "/api/v1/quotas", query={"kind": kind, "name": name})

    def find_key(self, key: str) -> FoundView:
        """Return the nodes that store a key, given as a blob URL, `tag://NAME` or 40 hex digits."""
        return self.session.call("GET", "/api/v1/dht", FoundView, query={"key": key})
