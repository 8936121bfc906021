"""Long uploads: their bytes are sent once, as far as possible."""

import io
import random

import pytest

from peerdisco.client import Refused
from peerdisco.client.transport.uploads import RESUMABLE_BYTES_MIN
from peerdisco_common.rest.messages import BlobView
from peerdisco_common.rest.upkeep import QuotaKind, QuotaView

DATA = random.Random(2).randbytes(4 * RESUMABLE_BYTES_MIN)


def test_an_upload_restarts_at_another_node_if_its_node_is_gone(cluster, servers, puts):
    assert len(cluster.members()) == 2
    stops = iter([0])

    class File(io.BytesIO):
        def read(self, size=-1, /):
            if self.tell() > len(DATA) // 2:
                for index in stops:
                    servers.stop(index)
            return super().read(size)

    blob = cluster.put_blob(lambda: File(DATA))
    assert puts.blobs == [blob]
    assert (2, 1) == (len(puts.asked), len(puts.failures)), "the other node got it again"
    assert cluster.open_blob(blob.id).read() == DATA


def test_the_body_is_not_sent_again_while_the_node_replicates(cluster, puts):
    puts.pause_s = 2
    blob = cluster.session.call(
        "POST", "/api/v1/blobs", BlobView, body=DATA, timeout_s=0.5, resumable=True
    )
    assert puts.blobs == [blob]
    assert puts.received == len(DATA)


def test_a_refused_upload_is_not_resumed(cluster, puts):
    cluster.set_quota(QuotaView(kind=QuotaKind.PREFIX, name="small:", bytes=10))
    with pytest.raises(Refused, match="quota of prefix"):
        cluster.put_blob(DATA, tag="small:t")
    cluster.remove_quota("prefix", "small:")
    assert puts.received == 0
