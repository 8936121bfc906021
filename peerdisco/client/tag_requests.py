"""The methods of `Cluster` that read and change tags. `DDFS` is built on them."""

import secrets
import threading
from collections.abc import Sequence

from peerdisco.client.request_parts import (
    PAGE_SIZE,
    attribute_path,
    check_version,
    own_user_header,
    tag_path,
    token_header,
    user_header,
)
from peerdisco.client.transport.forking import renew_in_children
from peerdisco.client.transport.session import Session
from peerdisco_common.rest.messages import (
    OPERATION_HEADER,
    Append,
    Attributes,
    AttributeValue,
    Replace,
    Revert,
    TagHistory,
    TagPage,
    TagToken,
    TagTokenKind,
    TagView,
    TokenValue,
)


class TagRequests:
    """Requests about tags. Each change has an ID, so that a retry does not apply it twice."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Generate a new client ID, which the cluster uses to recognize retried requests.

        A forked process needs its own ID, or its requests would look like retries by its parent.
        """
        self._client_id = secrets.token_hex(8)
        self._sequence = 0
        self._lock = threading.Lock()

    def tag(self, name: str, *, token: str | None = None, version: int | None = None) -> TagView:
        """Return a tag, or an earlier `version` of the tag.

        Raises:
            NotFound: The tag does not exist, or the version is no longer retained.
        """
        path = tag_path(name)
        if version is not None:
            path += f"/versions/{check_version(version)}"
        return self.session.call("GET", path, TagView, headers=token_header(token))

    def attributes(self, name: str, *, token: str | None = None) -> dict[str, str]:
        """Return all attributes of a tag, without fetching its entries."""
        path = f"{tag_path(name)}/attributes"
        return self.session.call("GET", path, Attributes, headers=token_header(token)).attributes

    def tags(
        self, *, prefix: str = "", after: str = "", limit: int = PAGE_SIZE, deleted: bool = False
    ) -> TagPage:
        """Return one page of tag names in sorted order.

        Pass the previous page's `next` as `after` to continue. With `deleted=True`, the page lists
        deleted tags that can still be restored.
        """
        query = {"prefix": prefix, "after": after, "limit": limit, "deleted": int(deleted)}
        return self.session.fetch_listing(
            lambda: self.session.call("GET", "/api/v1/tags", TagPage, query=query),
            lambda page: not page.missing,
        )

    def tag_history(
        self, name: str, *, token: str | None = None, complete: bool = False
    ) -> TagHistory:
        """Return the most recent changes to a tag, newest first.

        With `complete=True`, the result also contains all older retained versions, including those
        of deleted tags with the same name.
        """
        path = f"{tag_path(name)}/history"
        headers = token_header(token)
        page = self.session.call("GET", path, TagHistory, headers=headers)
        events = list(page.events)
        while complete and (before := page.next):
            query = {"before": before}
            page = self.session.call("GET", path, TagHistory, query=query, headers=headers)
            events += page.events
        return TagHistory(name=page.name, owner=page.owner, events=tuple(events), next=page.next)

    def revert_tag(
        self,
        name: str,
        version: int | None = None,
        *,
        if_version: int | None = None,
        token: str | None = None,
    ) -> TagView:
        """Restore a version of a tag as a new change. By default, undo the last change."""
        if version is not None:
            version = check_version(version)
        elif if_version is None:
            # A request that is delayed or repeated must not undo somebody's later change.
            events = self.tag_history(name, token=token).events
            if_version = events[0].version if events else None
        change = Revert(version=version, if_version=if_version)
        path = f"{tag_path(name)}/revert"
        headers = self._change_headers(token)
        return self.session.call("POST", path, TagView, value=change, headers=headers)

    def drop_tag_versions(self, name: str, *, token: str | None = None) -> None:
        """Permanently delete the earlier versions of a tag."""
        path = f"{tag_path(name)}/versions"
        self.session.command("DELETE", path, headers=self._change_headers(token))

    def append(
        self,
        name: str,
        urls: Sequence[Sequence[str]],
        *,
        unique: bool = False,
        delayed: bool = False,
        if_version: int | None = None,
        owner: str = "",
        brief: bool = False,
        replicas: int | None = None,
        token: str | None = None,
    ) -> TagView:
        """Add URLs to the front of a tag exactly once, even if the request is retried.

        Args:
            name: The tag to create or extend.
            urls: The new entries. Each entry is a list of replica URLs.
            unique: Whether to skip entries that the tag already contains.
            delayed: Ignored, because appends are always batched.
            if_version: Apply the change only if the tag has this version.
            owner: The name of a job that owns the blobs. Purging that job deletes them.
            brief: Whether to return only the tag's name and version, which is faster.
            replicas: The number of copies of each blob, as for `DDFS.push`.
            token: The tag's write token.
        """
        del delayed
        sequence = self._next_sequence()
        change = Append(
            urls=tuple(map(tuple, urls)),
            unique=unique,
            if_version=if_version,
            owner=owner,
            brief=brief,
            replicas=replicas or 0,
            session=self._client_id,
            sequence=sequence,
        )
        headers = self._change_headers(token, sequence)
        return self.session.call("POST", tag_path(name), TagView, value=change, headers=headers)

    def replace(
        self,
        name: str,
        urls: Sequence[Sequence[str]],
        *,
        if_version: int | None = None,
        token: str | None = None,
        user: str = "",
        as_append: bool | None = None,
        summary: str = "",
        kind: str = "",
    ) -> TagView:
        """Replace all URLs in a tag atomically, and return the updated tag.

        Args:
            name: The tag to create or replace.
            urls: The new entries. Each entry is a list of replica URLs.
            if_version: Apply the change only if the tag has this version.
            token: The tag's write token.
            user: The owner to record if the tag is new. The default is the current user.
            as_append: Whether the history records the change as an append if no entry is removed.
                The default is True if `if_version` names an existing version.
            summary: A short description of the change, for the tag's history.
            kind: The kind of the write, if the tag is a table; see `TagEvent`.
        """
        entries = tuple(map(tuple, urls))
        change = Replace(
            urls=entries, if_version=if_version, as_append=as_append, summary=summary, kind=kind
        )
        headers = self._change_headers(token) | user_header(user)
        return self.session.call("PUT", tag_path(name), TagView, value=change, headers=headers)

    def delete_tag(self, name: str, *, now: bool = False, token: str | None = None) -> None:
        """Delete a tag, if it exists. With `now=True`, the tag cannot be restored."""
        query = {"now": int(now)}
        self.session.command(
            "DELETE", tag_path(name), query=query, headers=self._change_headers(token)
        )

    def undelete_tag(self, name: str, *, token: str | None = None) -> TagView:
        """Restore a deleted tag."""
        path = f"{tag_path(name)}/undelete"
        return self.session.call("POST", path, TagView, headers=self._change_headers(token))

    def set_attribute(self, name: str, key: str, value: str, *, token: str | None = None) -> None:
        """Set an attribute of a tag."""
        body = AttributeValue(value=value)
        self.session.command(
            "PUT", attribute_path(name, key), value=body, headers=self._change_headers(token)
        )

    def delete_attribute(self, name: str, key: str, *, token: str | None = None) -> None:
        """Delete an attribute of a tag."""
        self.session.command(
            "DELETE", attribute_path(name, key), headers=self._change_headers(token)
        )

    def token(self, name: str, kind: TagTokenKind, *, token: str | None = None) -> str | None:
        """Return a tag's read token or write token, or None if that token is not set."""
        path = f"{tag_path(name)}/tokens/{kind.value}"
        return self.session.call("GET", path, TagToken, headers=token_header(token)).token

    def set_token(
        self, name: str, kind: TagTokenKind, value: str | None, *, token: str | None = None
    ) -> None:
        """Set a tag's read token or write token. Pass None as `value` to remove the token."""
        path = f"{tag_path(name)}/tokens/{kind.value}"
        headers = self._change_headers(token)
        if value is None:
            self.session.command("DELETE", path, headers=headers)
        else:
            self.session.command("PUT", path, value=TokenValue(token=value), headers=headers)

    def _next_sequence(self) -> int:
        with self._lock:
            self._sequence += 1
            return self._sequence

    def _change_headers(self, token: str | None, sequence: int | None = None) -> dict[str, str]:
        """Return the HTTP headers for a request that changes a tag.

        They include an operation id, which makes retries idempotent.
        """
        return {
            **token_header(token),
            **own_user_header(),
            OPERATION_HEADER: f"{self._client_id}/{sequence or self._next_sequence()}",
        }
