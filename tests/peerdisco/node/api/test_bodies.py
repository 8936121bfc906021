"""Large uploads and downloads, of which a real mover carries as much as it can."""

import http.client
import io
import json
import random
import socket
import sys
import time
from contextlib import closing
from urllib.parse import quote

import psutil
import pytest
from blake3 import blake3
from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco import DDFS, Job
from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.host.movers import pool
from peerdisco.security.certificates import authority_certificate
from peerdisco.security.names import fingerprint
from peerdisco_dht.blobs.blob_store import file_path
from peerdisco_webui import Access, by_token
from tests.whole_node import WholeNode

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="counts what processes write")

MIB = 1 << 20
TIMEOUT_S = 0.6
PATIENT, IMPATIENT = {}, {"movers.timeout_s": TIMEOUT_S}
"""The node's settings. A busy machine can stall for as long, so only tests of stalls hurry."""
stalls = pytest.mark.parametrize("node", [IMPATIENT], indirect=True, ids=["impatient"])


@pytest.fixture(scope="module")
def node(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pool, "RESTART_S", 0.001)
        patch.setattr(pool, "allowed_cores", lambda: 1)
        with closing(WholeNode(settings=getattr(request, "param", PATIENT))) as running:
            yield running


@pytest.fixture
def mover(node):
    """The node's one mover, which has started."""
    movers = node.node.peers.movers
    until(lambda: node.do(movers.hash, [("/dev/zero", 0, 1)]))
    (pid,) = movers._pids
    return psutil.Process(pid)


@pytest.fixture
def data(request):
    return random.Random(request.node.name).randbytes(24 * MIB + 7)


def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def written(mover):
    return mover.io_counters().write_chars


def id_of(data):
    hashes = [blake3(data[at : at + MIB]).digest() for at in range(0, len(data), MIB)]
    return "b3-" + blake3(b"".join(hashes) + len(data).to_bytes(8, "big")).hexdigest()


def begin(node, line, size, *headers):
    host, port = node.address.split(":")
    client = socket.create_connection((host, int(port)), 30)
    lines = [f"{line} HTTP/1.1", f"Host: {host}", "X-Peerdisco: 1", f"Content-Length: {size}"]
    client.sendall("\r\n".join([*lines, *headers, "", ""]).encode())
    return client


def response_of(client):
    response = http.client.HTTPResponse(client)
    response.begin()
    return response


def get(node, blob, *headers):
    with begin(node, f"GET /api/v1/blobs/{blob}", 0, *headers) as client:
        return response_of(client)


def check_stored(node, client, data):
    assert id_of(data) == json.load(response_of(client))["id"]
    assert data == get(node, id_of(data)).read()


def test_a_mover_transfers_a_blob_in_both_directions_and_ignores_a_pipelined_request(
    node, mover, data
):
    before = written(mover)
    with begin(node, "POST /api/v1/blobs", len(data), "Expect: 100-continue") as client:
        assert client.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"
        client.sendall(data + b"GET /healthz HTTP/1.1\r\n\r\n")
        check_stored(node, client, data)
        assert client.recv(1) == b""
    assert written(mover) - before > 2 * len(data) - 3 * MIB
    with closing(http.client.HTTPConnection(node.address)) as kept:
        for start, stop in ((1, 5 * MIB - 1), (MIB, 4 * MIB), (20 * MIB - 1, len(data))):
            wanted = {"Range": f"bytes={start}-{stop - 1}"}
            kept.request("GET", f"/api/v1/blobs/{id_of(data)}", headers=wanted)
            assert data[start:stop] == kept.getresponse().read()


@pytest.fixture
def job(node):
    """A finished job with a large temporary result."""
    started = Job("kept", peer=node.address).run(
        input=["raw://1"],
        map=lambda *_: [(1, random.Random(1).randbytes(24 << 20))],
        temporary=True,
    )
    started.wait()
    return started


@pytest.mark.slow
def test_a_mover_sends_a_temporary_result(job, mover):
    before = written(mover)
    assert [(1, random.Random(1).randbytes(24 * MIB))] == list(job.result())
    assert written(mover) - before > 24 * MIB


@stalls
@pytest.mark.slow
@pytest.mark.usefixtures("mover")
def test_the_daemon_sends_the_rest_of_a_temporary_result_to_a_client_that_stalls(node, job):
    ((url,),) = job.wait()
    with begin(node, f"GET /api/v1/outputs?url={quote(url, safe='')}", 0) as client:
        line = f"GET {json.load(response_of(client))['path']}"
    with begin(node, line, 0) as whole, begin(node, line, 0, "Range: bytes=5-") as stalled:
        data = response_of(whole).read()
        time.sleep(1.5 * TIMEOUT_S)
        assert data[5:] == response_of(stalled).read()


@stalls
@pytest.mark.usefixtures("mover")
def test_the_daemon_takes_over_from_the_mover_when_a_client_stalls(node, data):
    with begin(node, "POST /api/v1/blobs", len(data)) as client:
        client.sendall(data[: 5 * MIB + 3])
        time.sleep(1.5 * TIMEOUT_S)
        client.sendall(data[5 * MIB + 3 :] + b"too much")
        assert id_of(data) == json.load(response_of(client))["id"]
    response = get(node, id_of(data))
    time.sleep(1.5 * TIMEOUT_S)
    assert data == response.read()


def test_the_daemon_writes_what_a_mover_cannot(node, mover, data):
    limits = mover.rlimit(psutil.RLIMIT_FSIZE)
    mover.rlimit(psutil.RLIMIT_FSIZE, (3 * MIB + 5, limits[1]))
    with begin(node, "POST /api/v1/blobs", len(data)) as client:
        client.sendall(data)
        check_stored(node, client, data)
    mover.rlimit(psutil.RLIMIT_FSIZE, limits)


@pytest.mark.usefixtures("mover")
def test_a_truncated_upload_is_invisible_until_it_is_resumed(node, data):
    name, cut = "a" * 16, 5 * MIB + 3
    with begin(node, "POST /api/v1/blobs", len(data), f"X-Peerdisco-Upload: {name}") as client:
        client.sendall(data[:cut])
        client.shutdown(socket.SHUT_WR)
        assert client.recv(1) == b""
    assert get(node, id_of(data[:cut])).status == 404
    with begin(node, f"POST /api/v1/uploads/{name}", 0) as client:
        size = json.load(response_of(client))["size"]
    assert size <= cut
    with begin(node, f"PUT /api/v1/uploads/{name}?offset={size}", len(data) - size) as client:
        client.sendall(data[size:])
        check_stored(node, client, data)


@pytest.mark.parametrize(
    ("node", "fault"),
    [(PATIENT, "kill"), pytest.param(IMPATIENT, "suspend", marks=pytest.mark.slow)],
    indirect=["node"],
)
def test_a_client_resumes_an_upload_whose_mover_is_lost(node, mover, data, fault):
    before, faults = written(mover), [getattr(mover, fault)]

    class File(io.BytesIO):
        def read(self, size=-1, /):
            if self.tell() > len(data) // 2 and faults:
                until(lambda: written(mover) > before + MIB)
                faults.pop()()
            return super().read(size)

    assert id_of(data) == DDFS(node.address).cluster.put_blob(lambda: File(data)).id
    assert data == get(node, id_of(data)).read()


@pytest.mark.parametrize("fault", ["killed mover", "damaged copy"])
def test_a_failed_download_is_truncated_but_never_corrupt(node, mover, data, fault):
    blob = DDFS(node.address).cluster.put_blob(data).id
    if fault == "damaged copy":
        with (node.node.peers.movers._root / file_path(blob)).open("r+b") as file:
            file.seek(20 * MIB)
            file.write(bytes([data[20 * MIB] ^ 1]))
    response = get(node, blob)
    begun = response.read(2 * MIB)
    if fault == "killed mover":
        mover.kill()
    with pytest.raises(http.client.IncompleteRead) as short:
        response.read()
    assert data.startswith(begun + short.value.partial)


@pytest.fixture
def secure(node, monkeypatch):
    """The client string of a port that requires TLS and a token."""
    authority = authority_certificate(node.node.identity.secret)
    monkeypatch.setattr(
        node.node.api.cluster, "authority_pem", authority.public_bytes(Encoding.PEM)
    )
    context = node.node.security.browser_context(["127.0.0.1"])
    policy = by_token(lambda token: Access.ADMIN if token == "good" else Access.PUBLIC)
    with node.serving(node.app(authorize=policy), context=context) as address:
        yield f"pdc1.{fingerprint(authority.public_bytes(Encoding.DER))}.good@{address}"


@pytest.mark.ci
def test_a_mover_handles_tls_for_large_bodies_and_each_request_needs_a_token(secure, mover, data):
    before = written(mover)
    with closing(Session(parse_target(secure))) as session:
        assert id_of(data) == Cluster(session).put_blob(data).id
        assert written(mover) - before > len(data) - 3 * MIB
        with Cluster(session).open_blob(id_of(data)) as file:
            assert data == file.read()
        assert written(mover) - before > 3 * len(data) - 6 * MIB  # to the daemon's end, and on
        relayed = session._idle[-1]
        assert 401 == relayed.exchange("GET", "/api/v1/members", b"", {}, 5).status
    until(lambda: mover.num_threads() == 1)


@pytest.mark.slow
def test_a_client_recovers_when_its_tls_mover_dies(node, secure, mover, data):
    class Fatal(io.BytesIO):
        def read(self, size=-1):
            if self.tell() > len(data) // 2 and mover.is_running():
                mover.kill()
            return super().read(size)

    with closing(Session(parse_target(secure))) as session:
        cluster = Cluster(session)
        assert id_of(data) == cluster.put_blob(lambda: Fatal(data)).id
        until(lambda: node.do(node.node.peers.movers.hash, [("/dev/zero", 0, 1)]))
        with cluster.open_blob(id_of(data)) as file:
            first = file.read(2 * MIB)
            (pid,) = node.node.peers.movers._pids
            psutil.Process(pid).kill()
            assert data == first + file.read()
