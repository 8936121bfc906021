"""Several files are uploaded at the same time."""

import threading

import pytest

from peerdisco.client import Refused
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.upload import upload


def test_a_refused_upload_cancels_the_others(cluster, tmp_path, monkeypatch):
    """So does an interrupt: the rest of the files is not sent."""
    long, refused = tmp_path / "long", tmp_path / "refused"
    long.write_bytes(b"long")
    refused.write_bytes(b"refused")
    sending = threading.Event()
    sent: list[str] = []

    def put_blob(body, **more):
        del more
        with body() as file:
            if file.read() == b"refused":
                sending.wait()
                raise Refused(403, "not this one")
            for _ in range(1000):
                sending.set()
                file.seek(0)
                file.read()
                threading.Event().wait(0.01)
            sent.append("long")
        raise AssertionError("nobody stopped this")

    monkeypatch.setattr(cluster, "put_blob", put_blob)
    with pytest.raises(Refused, match="not this one"):
        upload(cluster, [whole(long), whole(refused)])
    assert sent == []
