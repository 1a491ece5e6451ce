"""The libcurl options that are the same for all requests of a loop."""

import os
from typing import Any, Final

import pycurl

from . import tls
from .request import NetOptions

# The maximum time for which libcurl keeps the certificates that it has read from the CA bundle.
CA_CACHE_SECONDS: Final = 3_600
# pycurl has no constants for these options.
_SUPPRESS_CONNECT_HEADERS: Final = 265
_CA_CACHE_TIMEOUT: Final = 321


def set_fixed_options(handle: pycurl.Curl, options: NetOptions) -> None:
    """Configure a new handle."""
    max_age_seconds = int(options.conn_max_age)
    fixed_options: dict[int, Any] = {
        pycurl.NOSIGNAL: 1,
        pycurl.POST: 1,
        pycurl.PATH_AS_IS: 1,
        pycurl.FOLLOWLOCATION: 0,
        pycurl.PROXY: options.proxy or "",
        pycurl.NOPROXY: "",
        pycurl.HTTPPROXYTUNNEL: 1 if options.proxy else 0,
        _SUPPRESS_CONNECT_HEADERS: 1,
        pycurl.HTTP_CONTENT_DECODING: 0,
        pycurl.UPLOAD_BUFFERSIZE: 16_384,  # libcurl's minimum. Each request has its own buffer.
        pycurl.SSLVERSION: pycurl.SSLVERSION_TLSv1_2,
        _CA_CACHE_TIMEOUT: CA_CACHE_SECONDS,
        **(
            {pycurl.MAXAGE_CONN: max_age_seconds, pycurl.MAXLIFETIME_CONN: max_age_seconds}
            if max_age_seconds
            else {pycurl.FORBID_REUSE: 1}
        ),
    }
    for option, value in fixed_options.items():
        handle.setopt(option, value)
    # CAINFO takes a file, and CAPATH takes a directory. The unused option must be unset, or libcurl would
    # also trust its built-in certificate authorities.
    bundle = tls.get_ca_bundle(options.ca_bundle)
    used_option, unused_option = pycurl.CAINFO, pycurl.CAPATH
    if os.path.isdir(bundle):
        used_option, unused_option = unused_option, used_option
    handle.unsetopt(unused_option)
    handle.setopt(used_option, bundle)


def get_bundle_version(options: NetOptions) -> tuple[int, int, int] | None:
    """Return a value that changes with the CA bundle's file, or None if there is no such file."""
    try:
        status = os.stat(tls.get_ca_bundle(options.ca_bundle))
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns
