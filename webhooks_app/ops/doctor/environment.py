"""Doctor checks for settings, master keys, the Celery broker, the HTTP transport, DNS and SSRF rules."""

import threading
from collections.abc import Callable, Iterator
from typing import Any

from django.conf import settings as django_settings
from django.core.checks import ERROR, run_checks

from ...conf import current
from ...core.addresses.ssrf import Refused, check_addresses, check_url
from ...core.extras import install_command
from ...core.secrets.encryption import EncryptionError
from ...destinations.encryption import CREDENTIAL_FIELDS, decrypt_credential, decrypt_header, decrypt_secret
from ...destinations.network import get_net_options
from ...models import Endpoint, EndpointSecret
from ...net.guard import ResolutionError, get_static_addresses, resolve, validate_url
from ...net.proxy import get_proxy
from ...net.transport import NOT_INSTALLED, get_curl_problem, uses_curl
from ...pipeline import publisher
from ...pipeline.master_keys import (
    MAX_SAMPLED_ROWS,
    WRONG_KEYS_FIX,
    WRONG_KEYS_MESSAGE,
    has_wrong_master_keys,
)
from .finding import Finding, Level, failed, ok, warning

BROKER_TIMEOUT_SECONDS = 2.0
DNS_TIMEOUT_SECONDS = 2.0


def check_settings() -> Iterator[Finding]:
    """Run the app's Django system checks."""
    messages = run_checks(tags=["webhooks"])
    for each in messages:
        make_finding = failed if each.level >= ERROR else warning
        yield make_finding("settings", f"{each.msg} ({each.id})", each.hint or "")
    if not messages:
        yield ok("settings", "the system checks found no issues")


def check_master_keys() -> Iterator[Finding]:
    """Check that the newest secrets, header values and credentials can be decrypted."""
    values = list(_sample_encrypted_values())
    undecryptable = [
        (public_id, name)
        for decrypt, public_id, name, ciphertext in values
        if not _can_decrypt(decrypt, public_id, name, ciphertext)
    ]
    problems = [WRONG_KEYS_MESSAGE] if has_wrong_master_keys() else []
    if undecryptable:
        counts = f"{len(undecryptable)} of {len(values)} sampled values"
        problems.insert(0, f"{counts} cannot be decrypted, including one for {undecryptable[0][0]}")
    if problems:
        cases = [f"{public_id} {name}" for public_id, name in undecryptable]
        yield failed("master keys", ". ".join(problems), WRONG_KEYS_FIX, cases=cases)
    else:
        yield ok("master keys", f"all {len(values)} sampled values can be decrypted")


def _sample_encrypted_values() -> Iterator[tuple[Callable[..., str], str, str | int, str]]:
    """Yield the function that decrypts a value, its endpoint's ID, its name or version, and its ciphertext.

    Columns and JSON keys with "sealed" in their names hold encrypted values.
    """
    for secret in EndpointSecret.objects.select_related("endpoint").order_by("-pk")[:MAX_SAMPLED_ROWS]:
        yield decrypt_secret, secret.endpoint.public_id, secret.version, secret.sealed
    endpoints = Endpoint.objects.order_by("-pk")
    for endpoint in endpoints.exclude(headers=[])[:MAX_SAMPLED_ROWS]:
        for header in endpoint.headers:
            if "sealed" in header:
                yield decrypt_header, endpoint.public_id, header["name"], header["sealed"]
    for endpoint in endpoints.filter(authentication__isnull=False)[:MAX_SAMPLED_ROWS]:
        authentication = endpoint.authentication or {}
        for method, field in CREDENTIAL_FIELDS.items():
            if method in authentication:
                yield decrypt_credential, endpoint.public_id, field, authentication[method]["sealed"]
    for endpoint in endpoints.exclude(sealed_url=None)[:MAX_SAMPLED_ROWS]:
        yield decrypt_credential, endpoint.public_id, "url", endpoint.sealed_url or ""


def _can_decrypt(decrypt: Callable[..., str], *arguments: Any) -> bool:
    try:
        decrypt(*arguments)
    except EncryptionError:
        return False
    return True


def check_broker() -> Iterator[Finding]:
    """Connect to the Celery broker in a thread, so that an unresponsive broker cannot block the check."""
    if current().QUEUE != "celery":
        yield ok("broker", f'not used: QUEUE is "{current().QUEUE}"')
        return
    if publisher.is_eager():
        yield ok("broker", "not used: task_always_eager is set, so events are sent on commit")
        return
    errors: list[Exception] = []
    finished = threading.Event()
    threading.Thread(
        target=_ping_broker, args=(errors, finished), name="webhooks-doctor", daemon=True
    ).start()
    fix = "Start the Celery broker, or correct CELERY_BROKER_URL. Events are delayed but not lost."
    if not finished.wait(BROKER_TIMEOUT_SECONDS + 0.5):
        yield failed("broker", f"did not respond within {BROKER_TIMEOUT_SECONDS:g} s", fix)
    elif errors and isinstance(errors[0], ImportError):
        package = errors[0].name
        yield failed(
            "broker", f"Celery needs the package {package} to connect", f"Run: pip install {package}"
        )
    elif errors:
        yield failed("broker", f"cannot be reached ({type(errors[0]).__name__})", fix)
    else:
        yield ok("broker", "reachable")
        if missing := publisher.list_missing_retry_settings():
            message = "an outage of the broker can end the Celery workers, which stops deliveries"
            fix = (
                f"Set {' and '.join(missing)} in your Celery configuration. In Django's settings, such names "
                "are usually in uppercase and start with CELERY_."
            )
            yield warning("broker", message, fix)


def _ping_broker(errors: list[Exception], finished: threading.Event) -> None:
    try:
        publisher.ping(BROKER_TIMEOUT_SECONDS)
    except Exception as error:  # Exception types vary by transport, and messages can contain passwords.
        errors.append(error)
    finished.set()


def check_transport() -> Iterator[Finding]:
    """Report the HTTP transport in use, and check the proxy if one is configured."""
    options = get_net_options()
    if uses_curl(options):
        yield ok("transport", "libcurl")
    elif get_curl_problem() == NOT_INSTALLED:
        yield ok("transport", f"requests; for twice the throughput, run: {install_command('curl')}")
    else:
        yield ok("transport", "requests")
    if options.proxy is None:
        return
    proxy = get_proxy(options.proxy)
    if proxy.check_unresponsive():
        fix = "Start the proxy, or correct PROXY_URL. Events are delayed but not lost."
        yield failed("proxy", "the proxy at PROXY_URL is not responding", fix)
    elif proxy.check_login_rejected():
        fix = "Correct the username and password in PROXY_URL. Events are delayed but not lost."
        yield failed("proxy", "the proxy at PROXY_URL rejects the login", fix)
    else:
        yield ok("proxy", "reachable")


def check_dns() -> Iterator[Finding]:
    """Resolve the newest endpoint's host name."""
    host = _get_newest_host()
    if host is None:
        yield Finding(Level.SKIPPED, "DNS", "not checked: no endpoint has a host name to look up")
        return
    try:
        addresses = resolve(host, timeout=DNS_TIMEOUT_SECONDS)
    except ResolutionError as error:
        fix = "Check this machine's DNS servers and network connection. Delivery requires public DNS."
        yield warning("DNS", f"{host} cannot be resolved ({error.detail})", fix)
    else:
        noun = "address" if len(addresses) == 1 else "addresses"
        yield ok("DNS", f"{host} resolves to {len(addresses)} {noun}")


def _get_newest_host() -> str | None:
    """Return the host name of the newest endpoint that needs a DNS lookup, or None."""
    options = get_net_options()
    endpoints = Endpoint.objects.filter(deleted_at__isnull=True)
    for url in endpoints.order_by("-pk").values_list("url", flat=True)[:20]:
        try:
            host = validate_url(url, options).host
        except Refused:
            continue
        if get_static_addresses(host, options.static_hosts) is None:
            return host
    return None


def check_ssrf_protection() -> Iterator[Finding]:
    """Check that the SSRF rules block loopback and cloud metadata addresses. No request is sent."""
    rules = get_net_options().rules
    fix = "Remove the network that contains this address from ALLOW_NETWORKS."
    if _is_allowed(lambda: check_url("https://127.0.0.1/", rules)):
        yield failed(
            "SSRF protection", "a URL with an IP address is allowed", "Report this as a security problem."
        )
    if _is_allowed(lambda: check_addresses(["169.254.169.254"], rules)):
        yield failed("SSRF protection", "the metadata address 169.254.169.254 is allowed", fix)
    if not _is_allowed(lambda: check_addresses(["127.0.0.1"], rules)):
        hint = "; enable DEV_RECEIVERS to allow receivers on this machine" if django_settings.DEBUG else ""
        yield ok("SSRF protection", f"127.0.0.1 is blocked{hint}")
    elif current().allows_insecure_urls:
        fix = (
            "In production, set DEBUG = False, remove DEV_RECEIVERS and TESTING from WEBHOOKS, "
            "and remove loopback networks from ALLOW_NETWORKS."
        )
        yield warning("SSRF protection", "127.0.0.1 is allowed by development settings", fix)
    else:
        yield failed("SSRF protection", "127.0.0.1 is allowed", fix)


def _is_allowed(check: Callable[[], object]) -> bool:
    try:
        check()
    except Refused:
        return False
    return True
