"""The client port has a certificate for our clients and one for browsers."""

import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.host.tls import MutualTls
from peerdisco.security.certificates import authority_certificate
from peerdisco.security.names import ANY_NODE
from peerdisco.security.secrets import ClusterSecret

pytestmark = pytest.mark.ci

SECRET, KEY = bytes(range(32)), bytes(32)
HOSTS = ("0.0.0.0", "192.0.2.7", "node.example", "192.0.2.7")


def shown(client, name, hosts=HOSTS):
    """The certificate that a node which has just started shows to a client."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    node = MutualTls(SECRET, KEY).browser_context(hosts)
    server_end = node.wrap_bio(to_server, to_client, server_side=True)
    client_end = client.wrap_bio(to_client, to_server, server_hostname=name)
    waiting = [client_end, server_end]
    while waiting:
        for end in list(waiting):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
            waiting.remove(end)
    certificate = client_end.getpeercert(binary_form=True)
    assert certificate is not None
    return certificate


def checking(authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=ssl.DER_cert_to_PEM_cert(authority))
    return context


@pytest.fixture
def careless():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def test_a_client_that_requests_any_node_gets_a_certificate_of_the_cluster():
    authority = authority_certificate(ClusterSecret(SECRET)).public_bytes(Encoding.DER)
    found = x509.load_der_x509_certificate(shown(checking(authority), ANY_NODE))
    assert isinstance(found.public_key(), Ed25519PublicKey)


@pytest.mark.parametrize("name", [None, "192.0.2.7", "node.example", "elsewhere.example"])
def test_other_clients_get_a_key_type_that_browsers_support(careless, name):
    key = x509.load_der_x509_certificate(shown(careless, name)).public_key()
    assert isinstance(key, EllipticCurvePublicKey)
    assert key.curve.name == "secp256r1"


def test_the_browser_certificate_is_the_same_after_a_restart(careless):
    """It also matches the node's names, so a client that trusts it needs no exception."""
    first = shown(careless, None)
    assert first == shown(careless, None)
    for name in ("192.0.2.7", "node.example"):
        assert first == shown(checking(first), name)


def test_the_certificates_of_a_node_have_distinct_serial_numbers(careless):
    """Firefox refuses the second one for good."""
    found = [
        x509.load_der_x509_certificate(shown(careless, None, hosts)).serial_number
        for hosts in (HOSTS, HOSTS[:2], HOSTS[2:])
    ]
    assert len(set(found)) == 3
