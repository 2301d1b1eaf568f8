"""A certificate authority, and the certificates that it signs for nodes on this machine."""

from __future__ import annotations

import base64
from datetime import datetime
from ipaddress import IPv4Address

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from snakepit._transport._certificates import server_name

LOCALHOST = IPv4Address("127.0.0.1")
_VALID = datetime(1975, 1, 1), datetime(4096, 1, 1)


class Authority:
    """An authority with a node key, as all nodes of a cluster have it."""

    def __init__(self, valid: tuple[datetime, datetime] = _VALID) -> None:
        self._valid = valid
        self._key = Ed25519PrivateKey.generate()
        self.public_key = self._key.public_key().public_bytes_raw()
        # As it is in connection strings.
        self.key = base64.urlsafe_b64encode(self.public_key).decode().rstrip("=")
        self.name = server_name(self.public_key)

    def certificate(self, issuer: Authority | None = None) -> bytes:
        """The authority's own certificate, as a company has it for its proxies. Without issuer, a root."""
        issuer = issuer or self
        constraints = x509.BasicConstraints(ca=True, path_length=None)
        builder = issuer._builder(self.name, self._key.public_key()).add_extension(constraints, critical=True)
        return builder.sign(issuer._key, None).public_bytes(Encoding.PEM)

    def credentials(self, *, address: IPv4Address | None = None) -> grpc.ServerCredentials:
        """A key and a certificate for the name that clients with the public key expect, or for an address."""
        name = x509.DNSName(self.name) if address is None else x509.IPAddress(address)
        return grpc.ssl_server_credentials([self.certify(name)])

    def certify(self, name: x509.GeneralName) -> tuple[bytes, bytes]:
        """A new private key and its certificate, in PEM format."""
        key = ec.generate_private_key(ec.SECP256R1())
        builder = self._builder("node", key.public_key())
        certificate = builder.add_extension(x509.SubjectAlternativeName([name]), critical=False)
        chain = certificate.sign(self._key, None).public_bytes(Encoding.PEM)
        private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        return private, chain

    def _builder(
        self, subject: str, key: ec.EllipticCurvePublicKey | Ed25519PublicKey
    ) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(_name(subject))
            .issuer_name(_name(self.name))
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(self._valid[0])
            .not_valid_after(self._valid[1])
        )


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])
