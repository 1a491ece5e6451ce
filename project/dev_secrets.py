"""Generate development secrets and store them in the data directory."""

import base64
import contextlib
import os
import secrets
import tempfile
from pathlib import Path


def get_or_create_secret(path: Path) -> str:
    """Return the secret stored at `path`, creating it from 32 random bytes if necessary.

    The file is base64-encoded and readable only by its owner. It is created atomically, so processes that
    start concurrently get the same value.
    """
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor, temporary = tempfile.mkstemp(dir=path.parent)
        with os.fdopen(descriptor, "w") as out:
            out.write(base64.b64encode(secrets.token_bytes(32)).decode())
        with contextlib.suppress(FileExistsError):
            os.link(temporary, path)
        os.unlink(temporary)
    return path.read_text().strip()
