"""A stand-in for a key management service."""

from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat


class Kms:
    """A fake key service that returns DER signatures, as cloud services do."""

    schemes = ("rfc9421-es256",)
    keys: dict[str, ec.EllipticCurvePrivateKey] = {}
    is_down = False

    def create_key(self, endpoint_id: str) -> tuple[str, bytes]:
        key = self.keys[f"arn:{len(self.keys)}"] = ec.generate_private_key(ec.SECP256R1())
        return f"arn:{len(self.keys) - 1}", key.public_key().public_bytes(
            Encoding.DER, PublicFormat.SubjectPublicKeyInfo
        )

    def sign(self, name: str, content: bytes) -> bytes:
        if self.is_down:
            raise ConnectionError("S3CRET")
        return self.keys[name].sign(content, ec.ECDSA(SHA256()))


class Ed25519Kms:
    """A fake key service that records the size of everything that it signs."""

    schemes = ("v2a",)
    keys: dict[str, ed25519.Ed25519PrivateKey] = {}
    signed_sizes: list[int] = []

    def create_key(self, endpoint_id: str) -> tuple[str, bytes]:
        name = f"arn:{len(self.keys)}"
        key = self.keys[name] = ed25519.Ed25519PrivateKey.generate()
        return name, key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)

    def sign(self, name: str, content: bytes) -> bytes:
        self.signed_sizes.append(len(content))
        return self.keys[name].sign(content)
