"""Distinguish the arguments of a URL prefix that name an account from others, such as a version."""

from collections.abc import Iterable, Mapping, Sequence

# The arguments of some accounts' URLs.
Samples = Sequence[Mapping[str, object]]


def exclude_versions(names: Iterable[str]) -> set[str]:
    """Return the names that can identify an account, which excludes `version` and `api_version`."""
    return {name for name in names if name.rpartition("_")[2] != "version"}


def find_account_arguments(
    names: set[str], *, tenants: Samples, partners: Samples, portal_names: set[str]
) -> tuple[set[str], set[str]]:
    """Return which of a prefix's `names` identify a tenant, and which identify a partner.

    If there are too few samples to compare, a name counts, because the opposite mistake would expose events.
    """
    samples = [*tenants, *(sample for sample in partners if sample not in tenants)]
    if not samples:
        return names & (portal_names or names), set()
    varying = _find_varying(names, samples)
    # Without a sample, a tenant is assumed to have the portal's arguments that no partner has.
    tenant_names = (
        _find_varying(varying, tenants) if tenants else (names & portal_names).difference(*partners)
    )
    return tenant_names, _find_varying(varying, partners)


def _find_varying(names: set[str], samples: Samples) -> set[str]:
    found = set()
    for name in names:
        values = [str(sample[name]) for sample in samples if name in sample]
        if len(values) == 1 or len(set(values)) > 1:
            found.add(name)
    return found
