"""Which arguments of a prefix name an account, if only a few accounts are known."""

import pytest

from webhooks_app.core.prefixes import find_account_arguments

ACME = {"org": "acme", "version": 1}
BIRCH = {"org": "birch", "version": "1"}
PARTNER = {"reseller": "p", "version": 1}


@pytest.mark.parametrize(
    ("tenants", "partners", "portal_names", "expected"),
    [
        ([ACME, BIRCH], [], {"org", "version"}, ({"org"}, set())),
        ([ACME], [PARTNER], set(), ({"org"}, {"reseller"})),
        ([ACME], [], set(), ({"org", "version"}, set())),
        ([{"org": 7}], [{"org": 7}], set(), ({"org"}, {"org"})),
        ([], [{"reseller": "p"}], set(), (set(), {"reseller"})),
        ([], [{"reseller": "p"}], {"org", "reseller"}, ({"org"}, {"reseller"})),
        ([], [], {"org"}, ({"org"}, set())),
        ([], [], set(), ({"org", "reseller", "version"}, set())),
    ],
)
def test_account_arguments(tenants, partners, portal_names, expected):
    names = {"org", "reseller", "version"}
    assert (
        find_account_arguments(names, tenants=tenants, partners=partners, portal_names=portal_names)
        == expected
    )
