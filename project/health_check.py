"""The web container's health check: `python -P project/health_check.py PORT`. It does not load Django."""

import os
import sys
from http import HTTPStatus
from http.client import HTTPConnection


def is_healthy(port: int) -> bool:
    """Request the health page under the first allowed host name, which can be a pattern."""
    host = os.environ.get("ALLOWED_HOSTS", "").split(",")[0].strip().lstrip(".*") or "localhost"
    connection = HTTPConnection("127.0.0.1", port, timeout=4)
    connection.request("GET", "/health/", headers={"Host": host})
    return connection.getresponse().status == HTTPStatus.OK


if __name__ == "__main__":
    sys.exit(not is_healthy(int(sys.argv[1])))
