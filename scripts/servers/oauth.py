"""A private token server: django-oauth-toolkit, in the project that `oauth_site.py` defines."""

import importlib.util
import sqlite3
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from scripts.servers.processes import Server, ServerError, is_listening

CLIENT_ID = "webhooks"
CLIENT_SECRET = "a-client-secret"


class OAuthToolkit(Server):
    """A token server and the receivers that it protects, on one free loopback port."""

    name = "oauth"
    start_seconds = 120.0

    def __init__(self) -> None:
        if importlib.util.find_spec("oauth2_provider") is None:
            raise ServerError("django-oauth-toolkit is not installed")
        super().__init__()
        self.account = None  # Other users may be unable to run this interpreter.
        self.url = f"http://127.0.0.1:{self.port}"

    def command(self) -> Sequence[str]:
        site = Path(__file__).with_name("oauth_site.py")
        # Without -P, the modules beside the script would hide libraries such as `redis`.
        return [sys.executable, "-P", str(site), str(self.port), CLIENT_ID, CLIENT_SECRET]

    def ready(self) -> bool:
        return is_listening(self.port)

    def revoke_tokens(self) -> None:
        """Delete all access tokens, as the toolkit does when it revokes one."""
        with closing(sqlite3.connect(self.folder / "tokens.sqlite3", timeout=60)) as database, database:
            database.execute("DELETE FROM oauth2_provider_accesstoken")
