"""Network options in development and production, and the messages of URL validation."""

import re
from pathlib import Path
from typing import Any

import pytest

import webhooks_app
from webhooks_app.core.addresses.ssrf import Target
from webhooks_app.destinations.network import check_endpoint_url, get_net_options, parse_stored_url
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.net import guard

PAGE = Path(webhooks_app.__file__).parent.parent / "README.md"


@pytest.fixture
def app(settings: Any, configure: Any):
    """Change settings of the app."""
    settings.DEBUG = False
    settings.ALLOWED_HOSTS = []
    configure(ALLOW_NETWORKS=["127.0.0.0/8"], STATIC_HOSTS={"*.bench": ["127.0.0.1"]})
    return configure


RELAXED = {"REQUIRE_HTTPS": False, "EXTRA_PORTS": [8443]}


def test_testing_allows_plain_http_loopback_and_static_hosts(app):
    app(**RELAXED)
    options = get_net_options()
    assert options.rules.schemes == ("https", "http")
    assert options.rules.ports == (443, 80, 8443)
    assert options.rules.deny_networks == ()
    assert options.static_hosts == (("*.bench", ("127.0.0.1",)),)
    assert check_endpoint_url("http://a.bench:8443/x").host == "a.bench"


def test_development_settings_have_no_effect_in_production(app):
    app(**RELAXED, TESTING=False)
    options = get_net_options()
    assert options.rules.schemes == ("https",)
    assert options.rules.ports == (443, 8443)
    assert options.static_hosts == ()
    assert {"127.0.0.0/8", "::1/128"} <= set(options.rules.deny_networks)
    with pytest.raises(InvalidRequest):
        check_endpoint_url("http://a.bench:8443/x")


@pytest.mark.parametrize("by_customer", [False, True])
@pytest.mark.parametrize(
    ("host", "is_enabled", "is_suggested"),
    [
        ("127.0.0.1", True, True),
        ("127.0.0.2:8000", True, True),
        ("[::1]:8000", True, True),
        ("127.0.0.1", False, False),
        ("192.0.2.1", True, False),
        ("0x7f", True, False),
    ],
)
def test_loopback_address_is_rejected_with_its_name(
    app, settings, host, is_enabled, is_suggested, by_customer
):
    settings.DEBUG = True
    app(DEV_RECEIVERS=is_enabled)
    with pytest.raises(InvalidRequest, match="must be a name") as raised:
        check_endpoint_url(f"https://{host}/in", by_customer=by_customer)
    assert ("use localhost" in str(raised.value)) is is_suggested


@pytest.mark.parametrize(
    "url", ["http://localhost:9000/in", "http://shop.localhost/", "https://localhost:8443/"]
)
def test_documented_development_setting_allows_a_local_receiver(app, settings, monkeypatch, url):
    [block] = re.findall(r"```python\n([^`]*DEV_RECEIVERS[^`]*)```", PAGE.read_text())
    settings.DEBUG, written = True, {"DEBUG": True, "INSTALLED_APPS": []}
    settings.ALLOWED_HOSTS = ["localhost"]
    app(ALLOW_NETWORKS=[], STATIC_HOSTS={}, DENY_HOSTS=[], TESTING=False)
    for by_customer in (False, True):
        with pytest.raises(InvalidRequest, match="enable DEV_RECEIVERS to allow receivers on this machine"):
            check_endpoint_url(url, by_customer=by_customer)
    exec(block, written)
    app(**written["WEBHOOKS"], DENY_HOSTS=None)
    assert check_endpoint_url(url).url == url
    settings.DEBUG = False
    assert check_endpoint_url(url).url == url, "Django's test runner turns DEBUG off"
    monkeypatch.delattr("django.core.mail.outbox")
    with pytest.raises(InvalidRequest) as caught:
        check_endpoint_url(url)
    assert "DEV_RECEIVERS" not in str(caught.value)
    with pytest.raises(InvalidRequest, match=r"; enter a public HTTPS URL, or use a tunnel [a-z ]+$"):
        check_endpoint_url(url, by_customer=True)


def test_debug_also_relaxes_the_rules(app, settings):
    app(**RELAXED, TESTING=False)
    settings.DEBUG = True
    assert get_net_options().rules.schemes == ("https", "http")


def test_settings_are_passed_to_network_options(app):
    app(
        DENY_NETWORKS=["198.51.100.0/24"],
        NAT64_PREFIXES=["64:ff9b::/96"],
        CA_BUNDLE="/etc/ca.pem",
        MAX_SENDER_THREADS=700,
        DENY_HOSTS=[".own.com"],
    )
    options = get_net_options()
    assert options.rules.allow_networks == ("127.0.0.0/8",)
    assert options.rules.deny_networks == ("198.51.100.0/24",)
    assert options.rules.nat64_prefixes == ("64:ff9b::/96",)
    assert options.rules.deny_hosts == (".own.com",)
    # Each thread needs an idle connection. Otherwise, a busy endpoint reconnects for one in five deliveries.
    assert (options.ca_bundle, options.per_host) == ("/etc/ca.pem", 700)


def test_project_host_names_are_blocked_by_default(app, settings):
    settings.ALLOWED_HOSTS = ["*", "shop.customer.com", ".own.com"]
    assert get_net_options().rules.deny_hosts == ("shop.customer.com", ".own.com")
    for host in ("shop.customer.com", "api.own.com", "own.com"):
        with pytest.raises(InvalidRequest, match="DENY_HOSTS"):
            check_endpoint_url(f"https://{host}/")
    app(DENY_HOSTS=[])
    assert get_net_options().rules.deny_hosts == ()


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        (None, "must be a string"),
        ("ftp://a.bench/", "https:// and a host; see the DESTINATIONS setting"),
        ("http://a.bench/", "https:// and a host; enable DEV_RECEIVERS to allow receivers on this machine"),
        ("https://user@a.bench/", "username:password encoded in Base64"),
        ("https://a.bench:22/", "port 22 is not allowed; see the EXTRA_PORTS setting"),
        ("https://10.0.0.1/", "a name, not an IP address"),
        ("https://billing.internal/", "a local or reserved name; see the ALLOW_HOSTS setting"),
        ("https://own.customer.com/", "one of our own; see the DENY_HOSTS setting"),
        ("https://a.bench/" + "x" * 2048, "the URL is longer than 2048 characters"),
    ],
)
def test_error_names_the_relevant_setting(app, url, expected):
    app(DENY_HOSTS=["own.customer.com"])
    with pytest.raises(InvalidRequest) as caught:
        check_endpoint_url(url)
    ((path, message),) = caught.value.errors
    assert path == "url"
    assert message.endswith(expected)


@pytest.mark.parametrize("url", ["https://a.bench:22/", "https://billing.internal/"])
def test_setting_is_logged_but_not_shown_to_customers(app, url, caplog):
    with (
        pytest.raises(InvalidRequest, match=r"; contact the administrator$"),
        caplog.at_level("INFO", "webhooks_app.destinations"),
    ):
        check_endpoint_url(url, by_customer=True)
    assert caplog.messages[0].endswith(("see the EXTRA_PORTS setting", "see the ALLOW_HOSTS setting"))


def test_allowed_host_may_have_a_private_address(app, settings, monkeypatch):
    answers = {"billing.internal": ("10.1.2.3",), "hooks.customer.com": ("10.1.2.3",)}
    monkeypatch.setattr(guard, "look_up", lambda host, timeout: answers[host])
    app(ALLOW_HOSTS=["Billing.internal"], TESTING=False)
    assert check_endpoint_url("https://billing.internal/").host == "billing.internal"
    with pytest.raises(InvalidRequest, match=r"\(private\)"):
        check_endpoint_url("https://hooks.customer.com/")
    for rebound in ("127.0.0.1", "169.254.169.254"):
        answers["billing.internal"] = ("10.1.2.3", rebound)
        with pytest.raises(InvalidRequest, match="blocked address"):
            check_endpoint_url("https://billing.internal/")


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("10.1.2.3", "(private); see the ALLOW_NETWORKS setting"),
        ("fc00::1", "; see the ALLOW_NETWORKS setting"),
        ("fd00::ac11:2", "; see the ALLOW_NETWORKS setting"),
        ("fd00::242:5db8:d822", "; see the ALLOW_NETWORKS setting"),
        ("64:ff9b::5db8:d822", "; see the NAT64_PREFIXES setting"),
        ("64:ff9b::a00:5", "; see the NAT64_PREFIXES setting"),
        ("64:ff9b:1:fffe::5db8:d822", "; see the NAT64_PREFIXES setting"),
        ("fd00:64::5db8:d822", "; see the NAT64_PREFIXES setting"),
        ("169.254.169.254", "the name resolves to a blocked address (cloud metadata)"),
        ("198.51.100.1", "the name resolves to a blocked address (denied by the operator)"),
    ],
)
def test_blocked_address_error_names_a_setting_only_if_it_would_help(app, address, expected):
    app(STATIC_HOSTS={"a.bench": [address]}, DENY_NETWORKS=["198.51.100.0/24"])
    with pytest.raises(InvalidRequest) as caught:
        check_endpoint_url("https://a.bench/")
    assert str(caught.value).endswith(expected)


def test_customers_cannot_tell_internal_names_from_those_that_do_not_exist(app, monkeypatch, caplog):
    def not_found(host, timeout):
        raise guard.ResolutionError("not_found")

    monkeypatch.setattr(guard, "look_up", not_found)
    inner = {"a.bench": ["10.1.2.3"], "b.bench": ["169.254.169.254"], "c.bench": ["198.51.100.1"]}
    app(STATIC_HOSTS=inner, DENY_NETWORKS=["198.51.100.0/24"], DENY_HOSTS=["own.com"])
    messages = set()
    for host in (*inner, "own.com", "missing.customer.com"):
        with pytest.raises(InvalidRequest) as caught, caplog.at_level("INFO", "webhooks_app.destinations"):
            check_endpoint_url(f"https://{host}/", by_customer=True)
        messages.add(str(caught.value))
    assert len(messages) == 1
    assert "(private)" in caplog.messages[0]


def test_error_does_not_reveal_a_private_address(app):
    app(STATIC_HOSTS={"a.bench": ["10.1.2.3"]})
    with pytest.raises(InvalidRequest, match="ALLOW_NETWORKS") as caught:
        check_endpoint_url("https://a.bench/")
    assert "10.1.2.3" not in str(caught.value)


@pytest.mark.parametrize(
    ("detail", "expected"),
    [("not_found", "does not resolve"), ("dns_timeout", "timed out"), ("temporary", "moment")],
)
def test_unresolvable_name_is_rejected(app, monkeypatch, detail, expected):
    def fail(host, timeout):
        raise guard.ResolutionError(detail)

    monkeypatch.setattr(guard, "look_up", fail)
    with pytest.raises(InvalidRequest, match=expected):
        check_endpoint_url("https://hooks.customer.com/")


def test_the_target_is_returned(app):
    assert check_endpoint_url("https://A.Bench/x?y=1") == Target("https", "a.bench", 443, "/x?y=1")


def test_stored_url_is_normalized(app):
    assert parse_stored_url("HTTPS://A.bench:443") == parse_stored_url("https://a.bench/")
    assert parse_stored_url("https://10.0.0.1/") is None
