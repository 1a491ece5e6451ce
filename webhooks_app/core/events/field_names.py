"""Compare the paths of fields, such as those that a rule or a filter names, across versions of a type."""

from collections.abc import Collection, Set


def is_covered(path: str, paths: Collection[str]) -> bool:
    """Return whether `paths` has the path, or an object that contains it."""
    return (path + ".").startswith(tuple(f"{other}." for other in paths))


def find_unreplaced_fields(old: Set[str], new: Set[str]) -> list[str]:
    """Return the selected fields of an old version whose new names may be missing from the selection.

    A schema does not say which field was renamed. The fields that are gone count as replaced if as many
    other fields of the new version are selected.
    """
    gone = sorted(path for path in old if not is_covered(path, new))
    return gone if len(gone) > len(new - old) else []
