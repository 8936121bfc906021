"""`AzureStore`: what Azure adds to an `ObjectStore`: copies that are made in the background.

The target of a copy is listed at once, but is empty until the copy has succeeded, and stays so if
it fails, as it does when its source is deleted. So a move waits for its copy, and a listing for
those of others, which may have died. Neither takes an unfinished copy for a file.
"""

from __future__ import annotations

from contextlib import suppress
from http import HTTPStatus
from typing import Any

from peerdisco.stores.copies import copy_pauses
from peerdisco.stores.objects import ObjectStore

PENDING = "pending"
WHOLE = (None, "success")
"""The statuses of a blob that has its bytes; one that was uploaded has none."""


class AzureStore(ObjectStore):
    """A container of Azure's Blob Storage, reached through adlfs."""

    async def _copy(self, source: str, target: str, scratch: str) -> str:
        """Copy unless the target exists, which only another attempt at this move can have made.

        A second copy would empty it again, and fail when that attempt deletes the source.
        """
        del scratch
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
        if began["copy_status"] != "success" and (
            problem := await self._settle(self._path(target))
        ):
            raise OSError(f"the copy to {self._path(target)} has failed: {problem}")
        return ""

    def _listed(self, path: str) -> list[Any]:
        from fsspec.asyn import sync

        found = super()._listed(path)
        if all(one["type"] != "file" for one in found):
            return found
        whole = sync(self._system.loop, self._whole_below, path)
        return [one for one in found if one["type"] != "file" or one["name"] in whole]

    async def _whole_below(self, path: str) -> set[str]:
        """The paths of the blobs in a folder that have their bytes, once no copy is pending."""
        container, _, folder = path.partition("/")
        client = self._system.service_client.get_container_client(container)
        listing = client.walk_blobs(name_starts_with=folder and f"{folder}/", include=["copy"])
        statuses = {
            f"{container}/{one.name}": one.copy.status
            async for one in listing
            if not one.name.endswith("/")
        }
        return {
            name
            for name, status in statuses.items()
            if status in WHOLE or not await self._settle(name)
        }

    async def _settle(self, path: str) -> str:
        """Wait for the copy that makes a blob. If it fails, remove the blob and return why.

        Raises OSError if it takes too long. It goes on then, for the next attempt to find.
        """
        import asyncio  # slow to import, and most programs need none

        from azure.core import MatchConditions

        blob = self._blob(path)
        for pause_s in copy_pauses(path):
            try:
                found = await blob.get_blob_properties()
            except Exception as error:
                if _status(error) == HTTPStatus.NOT_FOUND:
                    return "its target was removed"
                raise
            if found.copy.status != PENDING:
                break
            await asyncio.sleep(pause_s)
        if found.copy.status in WHOLE:
            return ""
        with suppress(Exception):  # another attempt may have removed it, and copied it anew
            await blob.delete_blob(etag=found.etag, match_condition=MatchConditions.IfNotModified)
        return str(found.copy.status_description or found.copy.status)

    def _blob(self, path: str) -> Any:
        container, _, name = path.partition("/")
        return self._system.service_client.get_blob_client(container, name)


def _status(error: Exception) -> object:
    return getattr(error, "status_code", None)
