"""Find the changes to an event's JSON Schema that can break receivers.

A change is breaking if it removes a declared property, or allows data that the old schema rejects. A change
that cannot be shown to be safe, such as a different `pattern`, is reported too.

The new schema is split into variants, each of which has one JSON type and no alternatives. A check tests
whether a part of the old schema accepts every value of one variant. Checks depend on the checks for their
properties and items, so they form a graph, which has cycles if a schema is recursive.
"""

import re
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from math import floor
from typing import Any, Final

from .refs import CHOICES, SCHEMA_MAPS, UNIONS, Schema, map_subschemas, normalize, resolve
from .variants import CONSTRAINTS, KEYWORDS_BY_TYPE, Variant, allows_type, listed_values, split_variants

_MAX_CHECKS: Final = 500_000
_NEW_TYPE_PROBLEM: Final = "may be of another type: "
_NEW_VALUES_PROBLEM: Final = "allows values that the locked schema did not"
# These keywords describe properties and items, which have their own comparison methods.
_STRUCTURAL_KEYWORDS: Final = frozenset(
    {"properties", "required", "additionalProperties", "patternProperties", "items", "prefixItems"}
)
# The keywords that affect which values are valid, unlike annotations such as `description`.
_VALIDATING_KEYWORDS: Final = CONSTRAINTS | {"$ref", *CHOICES}
_NUMBER_BOUNDS: Final = ("minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum")
_SIZE_BOUNDS: Final = ("minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties")
# Keywords that have a meaning only together.
_KEYWORD_GROUPS: Final = {
    "if": ("if", "then", "else"),
    "contains": ("contains", "minContains", "maxContains"),
}


def find_breaking_changes(old: Schema, new: Schema) -> list[str]:
    """Return a sentence for each breaking change. A shared definition is reported at only one path."""
    return [] if old == new else _Comparison(normalize(old), normalize(new)).run()


@dataclass(eq=False)
class _Check:
    """A test of whether a part of the old schema accepts every value of one variant of the new schema."""

    # Problems and children are paired with their data path, relative to this check.
    problems: list[tuple[str, str]] = field(default_factory=list)
    children: list[tuple[str, _Check]] = field(default_factory=list)
    parents: list[_Check] = field(default_factory=list)
    # The untried branches of a union. Only one branch has to accept the variant.
    branches: Iterator[_Check] | None = None
    has_failed: bool = False


class _Comparison:
    """Compares each pair of subschemas once.

    A check counts as passed unless it has a problem or depends on a check that has failed.
    """

    def __init__(self, old: Schema, new: Schema) -> None:
        self.old, self.new = old, new
        self.checks: dict[tuple[int, Variant], _Check] = {}
        self.variants: dict[frozenset[int], list[Variant]] = {}
        self.pending: deque[tuple[_Check, Any, Variant]] = deque()
        # The checks that have a problem or a failed child, and that `_propagate()` has not handled yet.
        self.failing: list[_Check] = []
        self.interned_variants: dict[tuple[str, frozenset[int]], Variant] = {}

    def run(self) -> list[str]:
        if self._is_equivalent(self.old, self.new):
            return []
        root = _Check()
        self._require_accepts(root, "", self.old, [self.new])
        while self.pending or self.failing:
            if len(self.checks) > _MAX_CHECKS:
                return ["the schema has changed and has too many alternatives to compare"]
            if self.failing:
                self._propagate(self.failing.pop())
                continue
            check, old, variant = self.pending.popleft()
            self._compare(check, old, variant)
            if check.problems:
                self.failing.append(check)
        return _describe_problems(root)

    def _propagate(self, check: _Check) -> None:
        """Try the next branch if `check` is a union. Otherwise, mark it as failed and queue its parents."""
        if check.branches and (branch := next(check.branches, None)):
            self._link(check, "", branch)
        elif not check.has_failed:
            check.has_failed = True
            self.failing += check.parents

    def _link(self, parent: _Check, step: str, child: _Check) -> None:
        """Make `parent` depend on `child`. `step` is the data path from the parent to the child."""
        parent.children.append((step, child))
        child.parents.append(parent)
        if child.has_failed:
            self.failing.append(parent)

    def _get_or_queue_check(self, old: Any, variant: Variant) -> _Check:
        key = id(old), variant
        if key not in self.checks:
            self.checks[key] = _Check()
            self.pending.append((self.checks[key], old, variant))
        return self.checks[key]

    def _get_variants(self, schemas: Sequence[Any], root: Schema) -> list[Variant]:
        key = frozenset(map(id, schemas))
        if key not in self.variants:
            self.variants[key] = [self._intern_variant(variant) for variant in split_variants(schemas, root)]
        return self.variants[key]

    def _intern_variant(self, variant: Variant) -> Variant:
        """Return one object for equal variants, so that all uses of a definition share their checks."""
        key = variant.type, frozenset(map(id, [*variant.parts, *variant.unexpanded]))
        return self.interned_variants.setdefault(key, variant)

    def _require_accepts(self, check: _Check, step: str, old: Any, new: Sequence[Any]) -> None:
        """Make `check` depend on `old` accepting every value that satisfies all schemas in `new`."""
        if old is True:
            return
        variants = self._get_variants(new, self.new)
        for variant in variants:
            self._link(check, step, self._get_or_queue_check(old, variant))
        # Authors often leave out `"type": "object"` next to `properties`, so the old schema accepts any type.
        # If the new schema no longer allows an object, report the old properties as removed.
        if (
            old
            and "type" not in old
            and not _has_object(variants)
            and _has_object(self._get_variants([old], self.old))
        ):
            check.problems += [(f"{step}.{name}", "was removed") for name in old.get("properties", ())]

    def _compare(self, check: _Check, old: Any, new: Variant) -> None:
        if isinstance(old, bool):
            check.problems += [] if old else [("", "was not allowed before")]
            return
        if not allows_type(old, new.type):
            check.problems.append(("", _NEW_TYPE_PROBLEM + new.type))
            return
        values = listed_values(old)
        if values is not None and (new.values is None or not new.values.keys() <= values.keys()):
            check.problems.append(("", _NEW_VALUES_PROBLEM))
        for keyword in (*KEYWORDS_BY_TYPE[new.type], "not", "if"):
            if (
                keyword in old
                and keyword not in _STRUCTURAL_KEYWORDS
                and not self._satisfies_keyword(old, keyword, new)
            ):
                check.problems.append(("", f"has a changed constraint: {keyword}"))
        if new.type == "object":
            self._compare_properties(check, old, new)
            self._compare_extra_properties(check, old, new)
        elif new.type == "array":
            self._compare_items(check, old, new)
        self._compare_included(check, old, new)

    def _compare_included(self, check: _Check, old: Schema, new: Variant) -> None:
        """Compare the variant with the schemas that `old` includes through `$ref`, `allOf` and unions."""
        referenced = [resolve(old["$ref"], self.old)] if "$ref" in old else []
        for part in (*referenced, *old.get("allOf", ())):
            self._link(check, "", self._get_or_queue_check(part, new))
        for branches in (old[keyword] for keyword in UNIONS if keyword in old):
            if any(self._is_equivalent({"anyOf": branches}, {"anyOf": other}) for other in new.unexpanded):
                continue
            fits_one_branch = any(
                each.type == new.type
                and new.values
                and each.values
                and new.values.keys() <= each.values.keys()
                for branch in branches
                for each in self._get_variants([branch], self.old)
            )
            # Unless one branch lists all of the variant's values, each value may match a different branch.
            for variant in [new] if fits_one_branch else new.single_value_variants:
                union = _Check(branches=self._iter_branch_checks(branches, variant))
                self._link(check, "", union)
                self._propagate(union)

    def _iter_branch_checks(self, branches: Sequence[Any], new: Variant) -> Iterator[_Check]:
        """Yield a check for each branch of a union, starting with the branch most similar to `new`.

        If all branches fail, only the problems of the first branch are reported.
        """

        def similarity(branch: Any) -> int:
            same_type = (each for each in self._get_variants([branch], self.old) if each.type == new.type)
            return max((_score_similarity(each, new) for each in same_type), default=-1)

        for branch in sorted(branches, key=similarity, reverse=True):
            yield self._get_or_queue_check(branch, new)

    def _compare_properties(self, check: _Check, old: Schema, new: Variant) -> None:
        required = {name for names in new.get_all("required") for name in names}
        declared = old.get("properties", {})
        for name in dict.fromkeys([*declared, *old.get("required", ())]):
            if name in declared and self._is_removed(declared[name], new.properties.get(name)):
                check.problems.append((f".{name}", "was removed"))
                continue
            if name in old.get("required", ()) and name not in required:
                check.problems.append((f".{name}", "may be missing"))
            if name in declared:
                self._require_accepts(check, f".{name}", declared[name], new.properties[name])

    def _is_removed(self, old: Any, new: Sequence[Any] | None) -> bool:
        """Return whether a property is no longer declared, or can no longer have any value."""
        return new is None or (
            not self._get_variants(new, self.new) and bool(self._get_variants([old], self.old))
        )

    def _compare_extra_properties(self, check: _Check, old: Schema, new: Variant) -> None:
        patterns, additional_schema = old.get("patternProperties", {}), old.get("additionalProperties", True)
        new_patterns = [pattern for each in new.get_all("patternProperties") for pattern in each]
        for pattern in dict.fromkeys([*patterns, *new_patterns]):
            schemas = [
                part.get("patternProperties", {}).get(pattern, part.get("additionalProperties", True))
                for part in new.parts
            ]
            self._require_accepts(check, ".*", patterns.get(pattern, additional_schema), schemas)
        self._require_accepts(check, ".*", additional_schema, new.get_all("additionalProperties"))
        if additional_schema is True and "unevaluatedProperties" not in old and not patterns:
            return
        declared = set(old.get("properties", ()))
        if "additionalProperties" not in old:
            additional_schema = old.get("unevaluatedProperties", True)
            declared.update(*(each.properties for each in self._get_variants([old], self.old)))
        for name in (name for name in new.properties if name not in declared):
            schemas = [schema for part in new.parts for schema in _get_property_schemas(part, name)]
            for schema in _get_property_schemas(
                {"patternProperties": patterns, "additionalProperties": additional_schema}, name
            ):
                self._require_accepts(check, f".{name}", schema, schemas)

    def _compare_items(self, check: _Check, old: Schema, new: Variant) -> None:
        prefix_length = max(len(part.get("prefixItems", ())) for part in (old, *new.parts))
        # Compare each position in `prefixItems`, and one more position that stands for all remaining items.
        for index in range(int(min([prefix_length + 1, *new.get_all("maxItems")]))):
            step = f"[{index}]" if index < prefix_length else "[]"
            self._require_accepts(
                check,
                step,
                _get_item_schema(old, index),
                [_get_item_schema(part, index) for part in new.parts],
            )

    def _satisfies_keyword(self, old: Schema, keyword: str, new: Variant) -> bool:
        """Return whether every value of the variant satisfies one keyword of the old schema."""
        if _implies(new, keyword, old[keyword]):
            return True

        def select(schema: Schema) -> Schema:
            return {name: schema[name] for name in _KEYWORD_GROUPS.get(keyword, [keyword]) if name in schema}

        return any(self._is_equivalent(select(old), select(part)) for part in new.parts)

    def _is_equivalent(self, old: Any, new: Any) -> bool:
        """Return whether two subschemas differ only in annotations and the use of references."""
        pending, seen = [(old, new)], set()
        for left, right in pending:
            if (id(left), id(right)) in seen:
                continue
            seen.add((id(left), id(right)))
            left_outline, left_children = _build_outline(left, self.old)
            right_outline, right_children = _build_outline(right, self.new)
            if left_outline == {"$ref": None}:
                pending.append((left_children[0], right))
            elif right_outline == {"$ref": None}:
                pending.append((left, right_children[0]))
            elif left_outline == right_outline:
                pending += zip(left_children, right_children, strict=True)
            else:
                return False
        return True


def _has_object(variants: Sequence[Variant]) -> bool:
    return any(variant.type == "object" for variant in variants)


def _build_outline(schema: Any, root: Schema) -> tuple[Any, list[Any]]:
    """Return a schema's constraints with None for each subschema, and the subschemas in sorted order."""
    if not isinstance(schema, Mapping):
        return {} if schema is True else schema, []
    ordered = {keyword: schema[keyword] for keyword in sorted(_VALIDATING_KEYWORDS.intersection(schema))}
    for keyword in SCHEMA_MAPS.intersection(ordered):
        ordered[keyword] = dict(sorted(ordered[keyword].items()))
    children: list[Any] = []
    outline = map_subschemas(ordered, children.append)
    if (values := listed_values(schema)) is not None:
        outline |= {"const": None, "enum": set(values)}
    if "$ref" in schema:
        outline["$ref"] = None
        children.append(resolve(schema["$ref"], root))
    return outline, children


def _score_similarity(old: Variant, new: Variant) -> int:
    """Count the values and properties that two variants share.

    A property that has the same schema in both variants, such as the tag of a union, counts twice.
    """
    names = old.properties.keys() & new.properties.keys()
    values = (old.values or {}).keys() & (new.values or {}).keys()
    return len(values) + sum(1 + (old.properties[name] == new.properties[name]) for name in names)


def _get_property_schemas(schema: Schema, name: str) -> list[Any]:
    """Return the subschemas that apply to a property."""
    found = [
        child for pattern, child in schema.get("patternProperties", {}).items() if _matches(pattern, name)
    ]
    if name in schema.get("properties", ()):
        found.append(schema["properties"][name])
    return found or [schema.get("additionalProperties", True)]


def _get_item_schema(schema: Schema, index: int) -> Any:
    prefix = schema.get("prefixItems", ())
    return prefix[index] if index < len(prefix) else schema.get("items", True)


def _matches(pattern: str, text: str) -> bool:
    try:
        return re.search(pattern, text, re.ASCII) is not None
    except re.error:  # JSON Schema allows syntax that Python lacks, such as \p{L}.
        return False


def _implies(new: Variant, keyword: str, limit: Any) -> bool:
    """Return whether the variant's listed values or its own limits guarantee `keyword: limit`."""
    values = list((new.values or {}).values())
    if keyword in _NUMBER_BOUNDS:
        return _is_within_bound(new, keyword, limit, values)
    if keyword in _SIZE_BOUNDS:
        sizes = [len(value) for value in values]
        if keyword.startswith("min"):
            return bool(max([min(sizes, default=0), *new.get_all(keyword)]) >= limit)
        return bool(min([max(sizes, default=limit + 1), *new.get_all(keyword)]) <= limit)
    if keyword == "multipleOf":
        groups = [values, *([step] for step in new.get_all(keyword)), [1] if new.type == "integer" else []]
        step = Fraction(str(limit))
        return any(all(Fraction(str(each)) % step == 0 for each in group) for group in groups if group)
    if keyword == "pattern":
        return bool(values) and all(_matches(limit, value) for value in values)
    return keyword == "uniqueItems" and not limit


def _is_within_bound(new: Variant, keyword: str, limit: float, values: Sequence[float]) -> bool:
    is_lower = keyword in _NUMBER_BOUNDS[:2]
    inclusive, exclusive = _NUMBER_BOUNDS[:2] if is_lower else _NUMBER_BOUNDS[2:]

    def get_strictness(name: str, value: float) -> tuple[float, bool]:
        """Return a sort key for a bound, which is greater for a stricter bound."""
        value = value if is_lower else -value
        if new.type == "integer":
            return floor(value) + 1 if name == exclusive else -floor(-value), False
        return value, name == exclusive

    bounds = [get_strictness(name, value) for name in (inclusive, exclusive) for value in new.get_all(name)]
    if values:
        bounds.append(min(get_strictness(inclusive, value) for value in values))
    return any(bound >= get_strictness(keyword, limit) for bound in bounds)


def _describe_problems(root: _Check) -> list[str]:
    """Describe the problems of the failed checks, with all new types of a path in one sentence."""
    sentences: dict[str, set[str]] = {}
    pending, seen = [("", root)], set()
    for path, check in pending:
        if check in seen:
            continue
        seen.add(check)
        for step, problem in check.problems:
            text, marker, type_name = problem.partition(_NEW_TYPE_PROBLEM)
            location = (path + step).removeprefix(".") or "the data"
            sentences.setdefault(f"{location} {text}{marker}", set()).add(type_name)
        children = check.children[:1] if check.branches else check.children
        pending += [(path + step, child) for step, child in children if child.has_failed]
    return [sentence + ", ".join(sorted(types)) for sentence, types in sentences.items()]
