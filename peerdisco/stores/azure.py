"""Adapts `ObjectStore` to Azure Blob Storage, which copies blobs in the background.

A copy's target is listed immediately, but is empty until the copy succeeds. It stays empty if the
copy fails, for example because the source was deleted. A move therefore waits for its own copy, and
a listing waits for the copies of other processes, which may have died. An unfinished copy is never
mistaken for a file.
"""

from contextlib import suppress
from http import HTTPStatus
from typing import Any, override

from peerdisco.stores.copies import copy_pauses
from peerdisco.stores.objects import ObjectStore

PENDING = "pending"
WHOLE = (None, "success")
"""The copy statuses of a complete blob. A blob that was uploaded directly has no status."""


class AzureStore(ObjectStore):
    """A container of Azure's Blob Storage, reached through adlfs."""

    @override
    async def _copy(self, source: str, target: str, scratch: str) -> str:
        """Copy a blob, unless another attempt at the same move has already created the target.

        A second copy would empty the target again, and fail when that attempt deletes the source.
        """
        from azure.core import MatchConditions

        blob = self._blob(self._path(target))
        url = self._blob(self._path(source)).url
        try:
            began = await blob.start_copy_from_url(url, match_condition=MatchConditions.IfMissing)
        except Exception as error:
            if _status(error) == HTTPStatus.NOT_FOUND:
                raise FileNotFoundError(f"{self._path(source)} does not exist") from error
            if _status(error) not in (HTTPStatus.CONFLICT, HTTPStatus.PRECONDITION_FAILED):
                raise
            began = {"copy_status": PENDING}
            if not await blob.exists():  # the conflict is another one
                raise
        if began["copy_status"] != "success":
            problem = await self._await_copy(self._path(target))
            if problem:
                raise OSError(f"the copy to {self._path(target)} has failed: {problem}")
        return ""

    def _list_folder(self, path: str) -> list[Any]:
        from fsspec.asyn import sync

        entries = super()._list_folder(path)
        if all(entry["type"] != "file" for entry in entries):
            return entries
        complete = sync(self._system.loop, self._list_complete_blobs, path)
        return [entry for entry in entries if entry["type"] != "file" or entry["name"] in complete]

    async def _list_complete_blobs(self, path: str) -> set[str]:
        """Wait for the pending copies in a folder, and return the paths of its complete blobs."""
        container, _, folder = path.partition("/")
        client = self._system.service_client.get_container_client(container)
        listing = client.walk_blobs(name_starts_with=folder and f"{folder}/", include=["copy"])
        statuses = {
            f"{container}/{blob.name}": blob.copy.status
            async for blob in listing
            if not blob.name.endswith("/")
        }
        return {
            name
            for name, status in statuses.items()
            if status in WHOLE or not await self._await_copy(name)
        }

    async def _await_copy(self, path: str) -> str:
        """Wait for a copy to `path`. Return "" on success, or delete the blob and return the error.

        Raises OSError on timeout. The copy then continues, and the next attempt finds it.
        """
        import asyncio  # slow to import, and most programs need none

        from azure.core import MatchConditions

        blob = self._blob(path)
        for pause_s in copy_pauses(path):
            try:
                properties = await blob.get_blob_properties()
            except Exception as error:
                if _status(error) == HTTPStatus.NOT_FOUND:
                    return "its target was removed"
                raise
            if properties.copy.status != PENDING:
                break
            await asyncio.sleep(pause_s)
        if properties.copy.status in WHOLE:
            return ""
        with suppress(Exception):  # another attempt may have removed it, and copied it anew
            await blob.delete_blob(
                etag=properties.etag, match_condition=MatchConditions.IfNotModified
            )
        return str(properties.copy.status_description or properties.copy.status)

    def _blob(self, path: str) -> Any:
        container, _, name = path.partition("/")
        return self._system.service_client.get_blob_client(container, name)


def _status(error: Exception) -> object:
    return getattr(error, "status_code", None)
