"""A client string pins its cluster: nothing is sent to a node that cannot prove its membership."""

import subprocess
import sys
import threading

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.client import Cluster, Refused
from peerdisco.client.errors import NoCluster, WrongCluster
from peerdisco.client.resolve import is_node
from peerdisco.client.target import Target, parse_target
from peerdisco.client.transport.connection import Connection, unchecked_context
from peerdisco.client.transport.session import Session
from peerdisco.security.certificates import authority_certificate
from peerdisco.security.names import fingerprint
from peerdisco_common.rest.messages import UPLOAD_HEADER, BlobView, UploadView
from peerdisco_webui import Access, by_token


@pytest.fixture
def secret(whole_node):
    return whole_node.node.identity.secret


@pytest.fixture
def pin(secret):
    return fingerprint(authority_certificate(secret).public_bytes(Encoding.DER))


@pytest.fixture
def address(whole_node, secret, monkeypatch):
    """A node that requires TLS and a token."""
    authority = authority_certificate(secret).public_bytes(Encoding.PEM)
    monkeypatch.setattr(whole_node.node.api.cluster, "authority_pem", authority)
    context = whole_node.node.security.browser_context(["127.0.0.1"])
    policy = by_token(lambda token: Access.ADMIN if token == "good" else Access.PUBLIC)
    with whole_node.serving(whole_node.app(authorize=policy), context=context) as bound:
        yield parse_target(bound).addresses[0]


@pytest.mark.ci
def test_the_right_cluster_is_trusted(address, pin):
    text = f"pdc1.{pin}.good@{address[0]}:{address[1]}"
    session = Session(parse_target(text))
    assert Cluster(session).status().facts.name == "node-a"
    blob = Cluster(session).put_blob(b"secret")
    with Cluster(session).open_blob(blob.id) as file:
        assert file.read() == b"secret"
    session.close()


def test_a_client_string_needs_no_cryptography(address, pin):
    """Tasks use one, also in the environment of a job."""
    code = "import sys; sys.modules['cryptography'] = None; import peerdisco; "
    code += "print(peerdisco.connect(sys.argv[1]).status().facts.name)"
    command = [sys.executable, "-c", code, f"pdc1.{pin}.good@{address[0]}:{address[1]}"]
    assert "node-a\n" == subprocess.check_output(command, text=True)


UNDER_GEVENT = """
from gevent import monkey, pool
monkey.patch_all()
import sys, peerdisco
cluster = peerdisco.connect(sys.argv[1])
def store(number):
    data = bytes([number]) * (3 << 20 if number < 2 else 100)
    with cluster.open_blob(cluster.put_blob(data).id) as file:
        return file.read() == data
print(sum(pool.Pool(8).map(store, range(20))))
"""


@pytest.mark.ci("tls")
@pytest.mark.parametrize("kind", ["plain", "tls"])
def test_the_client_works_under_gevent(whole_node, address, pin, kind):
    pytest.importorskip("gevent")
    with whole_node.serving(whole_node.app()) as plain:
        target = plain if kind == "plain" else f"pdc1.{pin}.good@{address[0]}:{address[1]}"
        command = [sys.executable, "-c", UNDER_GEVENT, target]
        assert "20\n" == subprocess.check_output(command, text=True)


@pytest.mark.quick
def test_an_upload_resumes_although_its_old_connection_seems_open(address, pin):
    """As after a network failure that only the client noticed."""
    session = Session(
        parse_target(f"pdc1.{pin}.good@{address[0]}:{address[1]}"), retry_timeout_s=0.1
    )
    old = Connection(address, unchecked_context())
    old.putrequest("POST", "/api/v1/blobs")
    headers = {"X-Peerdisco": "1", "Authorization": "Bearer good", "Content-Length": "200000"}
    for name, value in {**headers, UPLOAD_HEADER: "a-name-of-an-upload"}.items():
        old.putheader(name, value)
    old.endheaders(bytes(100_000))
    threading.Event().wait(0.3)  # the node has taken it all, and waits for more
    path = "/api/v1/uploads/a-name-of-an-upload"
    assert session.call("POST", path, UploadView).size == 100_000
    blob = session.call(
        "PUT", path, BlobView, query={"offset": 100_000}, body=bytes(100_000), timeout_s=3
    )
    assert blob.size == 200_000
    old.close()
    session.close()


@pytest.mark.quick
def test_another_cluster_is_not_trusted(address):
    session = Session(Target((address,), "a" * 24, "good"))
    with pytest.raises(WrongCluster, match="does not belong") as caught:
        Cluster(session).status()
    assert caught.value.exit_code == 4


@pytest.mark.ci
def test_a_bad_token_is_refused(address, pin):
    session = Session(Target((address,), pin, "bad"))
    with pytest.raises(Refused, match="peerdisco token create") as caught:
        Cluster(session).status()
    assert caught.value.status == 401


@pytest.mark.quick
def test_a_plain_http_request_gets_a_hint_about_client_strings(address):
    cluster = Cluster(Session(Target((address,)), retry_timeout_s=0.0))
    with pytest.raises(NoCluster, match="use its client string"):
        cluster.status()


@pytest.mark.ci
def test_a_node_that_requires_tls_is_recognized(address):
    """Otherwise a program would start an embedded node beside the node of its machine."""
    assert not is_node(address)
    assert is_node(address, unchecked_context())


def test_a_slow_node_is_recognized_by_its_tls_handshake(address, pin, puts):
    """Otherwise the request would be repeated at the second address, which is the same node."""
    puts.pause_s = 5
    text = f"pdc1.{pin}.good@{address[0]}:{address[1]},localhost:{address[1]}"
    session = Session(parse_target(text))
    Cluster(session).put_blob(b"much work")
    assert len(puts.asked) == 1
    session.close()
