"""NATS NKeys, which are encoded Ed25519 keys.

nats-py's optional `nkeys` package is not used because it is not published as a wheel.
"""

import binascii
import re
from base64 import b32decode, b32encode, b64encode
from typing import Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

is_user_seed: Final = re.compile("SU[A-Z2-7]{56}").fullmatch
# Base32 encodes the first five bits, 20, as "U", which marks the key of a user.
_USER_KEY_PREFIX: Final = bytes([20 << 3])


class UserKey:
    """The key pair of a user's seed, `SU…`."""

    def __init__(self, seed: str) -> None:
        # The encoded seed has a two-byte prefix, 32 bytes of key and a two-byte checksum.
        self._key = Ed25519PrivateKey.from_private_bytes(b32decode(f"{seed}======")[2:34])

    @property
    def public_key(self) -> str:
        """The encoded public key, `U…`."""
        body = _USER_KEY_PREFIX + self._key.public_key().public_bytes_raw()
        return b32encode(body + binascii.crc_hqx(body, 0).to_bytes(2, "little")).decode()

    def sign(self, nonce: str) -> bytes:
        """Return the Base64 signature of a server's nonce."""
        return b64encode(self._key.sign(nonce.encode()))
