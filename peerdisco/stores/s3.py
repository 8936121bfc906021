"""Adapts `ObjectStore` to S3, with fewer requests, object versions, and multipart uploads.

A large object is uploaded in parts, which are billed until the upload is completed or aborted. No
listing shows these parts, and listing uploads requires a right on the whole bucket. Each upload in
progress is therefore recorded in a small object, its *note*. Removing a note aborts its upload.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Any
from zlib import crc32

from peerdisco.stores.objects import REQUESTS_MAX, ObjectStore, Upload
from peerdisco.stores.store import NewFile

NOTE = ".upload"
"""The suffix of the small objects that name unfinished uploads."""
DELETIONS_MAX = 1000
COPY_BYTES_MAX = 5 << 30
"""S3's limits for one request."""
PIECE_BYTES = 1 << 30
"""The number of bytes that each request copies, for an object above `COPY_BYTES_MAX`."""


class S3Store(ObjectStore):
    """A bucket of S3 or a compatible store, reached through s3fs."""

    def __init__(self, system: Any, root: str) -> None:
        settings = {"max_pool_connections": REQUESTS_MAX, **system.config_kwargs}
        options = {**system.storage_options, "config_kwargs": settings}
        if hasattr(system, "fixed_upload_size"):  # Cloudflare R2 refuses parts of unequal sizes.
            options.setdefault("fixed_upload_size", True)
        super().__init__(type(system)(**options), root)

    def put(self, source: str) -> None:
        try:
            super().put(source)
        except KeyboardInterrupt, SystemExit:  # s3fs aborts its upload only after errors
            self._abort_listed(self._object("")["Key"], exact=True)
            raise

    def remove(self, paths: Sequence[str]) -> None:
        for note in paths:
            if note.endswith(NOTE):
                with suppress(FileNotFoundError):  # the note or its upload may be gone
                    upload, _, path = self.read(note).decode().partition("\n")
                    self._abort(self._object(path)["Key"], upload)
        super().remove(paths)

    def abort_uploads(self, folder: str) -> None:
        self.remove([f"{folder}/{name}" for name in self.names(folder) if name.endswith(NOTE)])
        self._abort_listed(self._object(folder)["Key"] + "/", exact=False)

    def _upload(self, path: str, scratch: str) -> NewFile:
        file = self._system.open(self._path(path), "wb")
        begin = file._initiate_upload
        notes: list[str] = []

        def begin_and_note() -> None:
            begin()
            if file.mpu:
                notes.append(scratch + NOTE)
                text = f"{file.mpu['UploadId']}\n{path}"
                self._system.pipe_file(self._path(notes[0]), text.encode())

        file._initiate_upload = begin_and_note  # fsspec calls this when an upload begins
        return Upload(file, lambda: self.remove(notes) if notes else None)

    async def _copy(self, source: str, target: str, scratch: str) -> str:
        """Copy an object without first requesting its size, as s3fs would.

        An object larger than 5 GB is copied by a multipart upload instead.
        """
        call = self._system._call_s3
        with suppress(OSError):
            copy = await call(
                "copy_object", CopySource=self._object(source), **self._object(target)
            )
            if "VersionId" in copy and "CopySourceVersionId" not in copy:  # as MinIO responds
                return str((await call("head_object", **self._object(source))).get("VersionId", ""))
            return str(copy.get("CopySourceVersionId", ""))
        head = await call("head_object", **self._object(source))
        if head["ContentLength"] > COPY_BYTES_MAX:
            await self._copy_in_pieces(source, target, scratch, head["ContentLength"])
        else:
            await super()._copy(source, target, scratch)
        return str(head.get("VersionId", ""))

    async def _copy_in_pieces(self, source: str, target: str, scratch: str, size: int) -> None:
        """Copy a large object by multipart upload.

        A marker file records the upload's ID, so that the upload can be found after a failure.
        """
        call = partial(self._system._call_s3, **self._object(target))
        upload = (await call("create_multipart_upload"))["UploadId"]
        call = partial(call, UploadId=upload)
        note = self._path(f"{scratch}-{crc32(upload.encode()):x}{NOTE}")  # attempts share `scratch`
        await self._system._pipe_file(note, f"{upload}\n{target}".encode())
        pieces = []
        for number, start in enumerate(range(0, size, PIECE_BYTES), 1):
            copied = await call(
                "upload_part_copy",
                PartNumber=number,
                CopySource=self._object(source),
                CopySourceRange=f"bytes={start}-{min(start + PIECE_BYTES, size) - 1}",
            )
            pieces.append({"PartNumber": number, "ETag": copied["CopyPartResult"]["ETag"]})
        await call("complete_multipart_upload", MultipartUpload={"Parts": pieces})
        with suppress(OSError):  # clearing the folder later reports what is left
            await self._system._rm_file(note)

    def _delete(self, versions: Mapping[str, str]) -> list[Exception]:
        """Delete objects in bulk, and return the errors.

        Objects that the bulk request has not deleted are tried one by one, to find out why they
        fail.
        """
        left = dict(versions)
        for paths in batched(versions, DELETIONS_MAX, strict=False):
            keys = {self._object(path)["Key"]: path for path in paths}
            objects = [
                {"Key": key, "VersionId": versions[path]} if versions[path] else {"Key": key}
                for key, path in keys.items()
            ]
            with suppress(OSError):  # not every store knows this request
                deleted = self._call("delete_objects", Delete={"Objects": objects}, of="Deleted")
                for entry in deleted:
                    left.pop(keys.get(entry["Key"], ""), None)
        return super()._delete(left)

    def _abort_listed(self, key: str, *, exact: bool) -> None:
        """Abort the multipart uploads under `key`, if this user is allowed to list them."""
        with suppress(OSError):
            for upload in self._call("list_multipart_uploads", Prefix=key, of="Uploads"):
                if upload["Key"] == key or not exact:
                    self._abort(upload["Key"], upload["UploadId"])

    def _abort(self, key: str, upload: str) -> None:
        self._call("abort_multipart_upload", Key=key, UploadId=upload)

    def _call(self, method: str, of: str = "", **arguments: object) -> list[Any]:
        """Call an S3 API method on the bucket, and return one list from its response.

        `of` is the key of that list in the response.
        """
        response = self._system.call_s3(method, Bucket=self._object("")["Bucket"], **arguments)
        return list(response.get(of, ()))

    def _object(self, path: str) -> dict[str, str]:
        bucket, key, _ = self._system.split_path(self._path(path))
        return {"Bucket": bucket, "Key": key}
