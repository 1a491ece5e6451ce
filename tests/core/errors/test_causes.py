"""User-facing explanations of delivery failures."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.errors.causes import Cause, FixedBy, explain_failure
from webhooks_app.core.retries.retry import INTERNAL_ERRORS, get_status_error
from webhooks_app.core.states import ERRORS, AttemptResult

HOST = "hooks.acme.example"


def cause_for(
    error: str = "", status: int | None = None, detail: str = "", duration_ms: int = 15_003, **headers: str
) -> Cause:
    named = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    error = error or get_status_error(status or 0)
    cause = explain_failure(
        AttemptResult(error, status, detail, duration_ms, headers=named), possessive="Acme's", host=HOST
    )
    assert cause is not None
    return cause


@pytest.mark.parametrize(
    ("cause", "code", "message"),
    [
        (cause_for(status=500), "status_500", "Acme's server returned 500 Internal Server Error."),
        (cause_for(status=599), "status_599", "Acme's server returned 599."),
        (cause_for(status=401), "status_401", "Acme's server requires authentication (401 Unauthorized)."),
        (
            cause_for(status=410),
            "status_410",
            "Acme's server reported that this URL no longer exists (410 Gone).",
        ),
        (cause_for(status=418), "status_418", "Acme's server rejected the request (418 I'm a Teapot)."),
        (
            cause_for(status=403, cf_mitigated="challenge"),
            "blocked",
            "Acme's firewall (Cloudflare) blocked the request with 403 Forbidden.",
        ),
        (
            cause_for(status=403, Server="AkamaiGHost"),
            "blocked",
            "Acme's firewall (Akamai) blocked the request with 403 Forbidden.",
        ),
        (
            cause_for(status=403, Server="nginx"),
            "status_403",
            "Acme's server denied access (403 Forbidden).",
        ),
        (
            cause_for(status=500, Server="cloudflare"),
            "status_500",
            "Acme's server returned 500 Internal Server Error.",
        ),
        (
            cause_for(status=301, Location="https://www.acme.example/new?token=secret"),
            "redirect",
            "Acme's server returned a redirect (301 Moved Permanently). Redirects are not followed.",
        ),
        (cause_for("timeout", detail="wait"), "timeout", "Acme's server did not respond within 15 s."),
        (cause_for("timeout", duration_ms=0), "timeout", "Acme's server did not respond in time."),
        (cause_for("tls", detail="expired"), "certificate_expired", "Acme's certificate has expired."),
        (
            cause_for("tls", detail="wrong_host"),
            "certificate_wrong_host",
            "Acme's certificate does not match the host name.",
        ),
        (cause_for("dns", detail="not_found"), "dns_not_found", "hooks.acme.example does not exist."),
        (cause_for("connect", detail="refused"), "connect_refused", "Acme's server refused the connection."),
        (cause_for("reset"), "reset", "Acme's server closed the connection before responding."),
        (cause_for("status_5xx"), "status_5xx", "Acme's server returned an error."),
    ],
)
def test_cause_messages(cause: Cause, code: str, message: str) -> None:
    assert (cause.code, cause.message, cause.fixed_by) == (code, message, FixedBy.RECEIVER)


@pytest.mark.parametrize("error", sorted(ERRORS))
def test_every_error_has_message_and_fix(error: str) -> None:
    cause = cause_for(error)
    for text in (cause.message, cause.fix):
        assert text[0].isupper() or text.startswith(HOST)
        assert text.endswith(".")
        assert "{" not in text
    # Internal errors are never attributed to the customer.
    assert (cause.fixed_by is FixedBy.RECEIVER) == (error not in INTERNAL_ERRORS | {"aborted_by_consumer"})


def test_success_has_no_cause() -> None:
    assert explain_failure(AttemptResult(http_status=200)) is None


@given(
    status=st.integers(300, 599),
    location=st.text(max_size=300),
    server=st.text(max_size=300),
    other=st.text(min_size=1, max_size=20),
)
def test_cause_does_not_echo_response_content(status: int, location: str, server: str, other: str) -> None:
    for target in (location, f"https://{location}/"):
        headers = (("Location", target), ("Server", server), (other, other))
        cause = explain_failure(AttemptResult(get_status_error(status), status, headers=headers))
        assert cause is not None
        assert cause.message.isascii()
        assert cause.message.isprintable()
        assert len(cause.message) < 300
        assert not set(cause.message) & set('<>&"')


@pytest.mark.parametrize("status", [302, 303])
def test_redirect_after_a_post_warns_that_the_event_may_have_been_processed(status: int) -> None:
    assert "may already have processed the event" in cause_for(status=status).fix
    assert "must respond with a 2xx status" in cause_for(status=status).fix


@pytest.mark.parametrize(
    ("error", "detail", "terms"),
    [
        ("tls", "failed", ["TLS 1.3", "ECDHE", "SHA-1", "certificate authority"]),
        ("ssrf_blocked", "R9", ["public internet", "DNS records", "AAAA"]),
    ],
)
def test_advice_names_the_rules_that_a_working_server_can_break(error, detail, terms):
    fix = explain_failure(AttemptResult(error=error, detail=detail), possessive="Your").fix
    assert [term for term in terms if term not in fix] == []


@pytest.mark.parametrize("status", [403, 406, 429, 503])
@pytest.mark.parametrize(
    "headers", [{"Server": "cloudflare"}, {"Server": "Sucuri/Cloudproxy"}, {"x_datadome": "protected"}]
)
def test_forwarded_response_is_not_blamed_on_a_firewall(status, headers):
    assert cause_for(status=status, **headers) == cause_for(status=status)


@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize("server", ["awselb/2.0", "AkamaiGHost"])
def test_error_of_a_load_balancer_is_not_blamed_on_a_firewall(status, server):
    assert cause_for(status=status, Server=server) == cause_for(status=status)


@pytest.mark.parametrize(
    ("status", "header"),
    [(429, "cf_mitigated"), (503, "cf_mitigated"), (405, "x_amzn_waf_action"), (403, "x_dd_b")],
)
def test_header_of_a_block_names_the_firewall(status, header):
    assert cause_for(status=status, **{header: "1"}).code == "blocked"
