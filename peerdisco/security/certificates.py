"""Issues the cluster's TLS certificates. Every node can act as the certificate authority.

The authority's key is derived from the cluster secret, so each node issues its own certificate.
Certificates never expire, so a wrong clock disconnects no node; changing the secret revokes them.
"""

import datetime as dt
import hashlib
import ipaddress
from collections.abc import Sequence

from cryptography import x509
from cryptography.hazmat.backends import default_backend
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.ec import (
    EllipticCurvePrivateKey,
    EllipticCurvePublicKey,
)
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from peerdisco.security.names import ANY_NODE, CERTIFICATES_BEGIN
from peerdisco.security.secrets import ClusterSecret, browser_key, node_id

_EPOCH = dt.datetime.fromtimestamp(CERTIFICATES_BEGIN, dt.UTC)
_EPOCH_OF_BROWSERS = dt.datetime(2019, 1, 1, tzinfo=dt.UTC)
"""Apple's browsers reject certificates issued after June 2019 and valid for over 825 days."""


def host_name(node: str) -> str:
    """Return the host name against which a node's certificate is verified."""
    return f"{node}.{ANY_NODE}"


def authority_certificate(secret: ClusterSecret) -> x509.Certificate:
    """Return the certificate authority's certificate, which is identical on every node."""
    key = secret.authority_key
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"peerdisco {secret.cluster_id}")])
    return (
        _builder(name, name, key.public_key(), serial=1)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, algorithm=None)
    )


def node_certificate(
    secret: ClusterSecret, private_key: bytes, hosts: Sequence[str] = ()
) -> x509.Certificate:
    """Issue a node's certificate, valid for its id, for `ANY_NODE` and for `hosts`."""
    authority = authority_certificate(secret)
    public_key = Ed25519PrivateKey.from_private_bytes(private_key).public_key()
    node = public_node_id(public_key)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, node)])
    serial = int.from_bytes(hashlib.sha256(node.encode()).digest()[:16], "big") | 1
    names = [x509.DNSName(host_name(node)), x509.DNSName(ANY_NODE), *map(_general_name, hosts)]
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(secret.authority_key.public_key())
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return (
        _builder(name, authority.subject, public_key, serial)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(issuer, critical=False)
        .sign(secret.authority_key, algorithm=None)
    )


def browser_chain(private_key: bytes, hosts: Sequence[str]) -> bytes:
    """Return the PEM key and certificate that a node presents to browsers.

    The certificate is self-signed, so browsers warn. It is identical after a restart, so they warn
    only once.
    """
    key = browser_key(private_key)
    node = public_node_id(Ed25519PrivateKey.from_private_bytes(private_key).public_key())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"peerdisco node {node}")])
    known = list(dict.fromkeys(hosts))
    names = x509.SubjectAlternativeName([x509.DNSName(host_name(node)), *map(_general_name, known)])
    # Firefox permanently rejects a certificate with the issuer and serial number of another one.
    digest = hashlib.sha256(" ".join([node, *known]).encode()).digest()
    repeats = default_backend().ecdsa_deterministic_supported()  # else browsers warn at each start
    serial = int.from_bytes(digest[:16], "big") | 1 if repeats else x509.random_serial_number()
    certificate = (
        _builder(name, name, key.public_key(), serial, _EPOCH_OF_BROWSERS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(names, critical=False)
        .sign(key, hashes.SHA256(), ecdsa_deterministic=repeats)
    )
    return _pem(key) + certificate.public_bytes(Encoding.PEM)


def certificate_node_id(certificate: bytes) -> str | None:
    """Return the node id of a DER certificate's key, or None if the key is not Ed25519."""
    key = x509.load_der_x509_certificate(certificate).public_key()
    return public_node_id(key) if isinstance(key, Ed25519PublicKey) else None


def public_node_id(key: Ed25519PublicKey) -> str:
    """Return the node id that belongs to a public key."""
    return node_id(key.public_bytes(Encoding.Raw, PublicFormat.Raw))


def private_key_pem(private_key: bytes) -> bytes:
    """Convert a raw Ed25519 private key to the PEM format that OpenSSL reads."""
    return _pem(Ed25519PrivateKey.from_private_bytes(private_key))


def _pem(key: Ed25519PrivateKey | EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: Ed25519PublicKey | EllipticCurvePublicKey,
    serial: int,
    begins: dt.datetime = _EPOCH,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(serial)
        .not_valid_before(begins)
        .not_valid_after(dt.datetime(9999, 12, 31, tzinfo=dt.UTC))
    )


def _key_usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        key_cert_sign=authority,
        crl_sign=authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
