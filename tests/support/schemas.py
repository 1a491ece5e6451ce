"""Builders for the schemas in these tests."""

STRING, INTEGER, NULL = {"type": "string"}, {"type": "integer"}, {"type": "null"}


def ref(name):
    return {"$ref": f"#/$defs/{name}"}


def record(**properties):
    return {"type": "object", "properties": properties, "required": list(properties)}


def mesh(size, leaf=STRING):
    """Return a schema in which each definition refers to every other one."""
    links = {f"p{n}": {"anyOf": [ref(n), NULL]} for n in range(size)}
    return {**ref(0), "$defs": {str(n): record(id=leaf, **links) for n in range(size)}}


def chain(size, link, leaf=STRING):
    """Return a schema in which `link` connects each definition to the next one."""
    return {**ref(0), "$defs": {str(n): link(ref(n + 1)) for n in range(size)} | {str(size): record(id=leaf)}}


# Expanding any of these takes exponential time or exceeds Python's recursion limit.
LARGE = {
    "mesh": lambda leaf: mesh(20, leaf),
    "doubling": lambda leaf: chain(40, lambda to: record(a=to, b=to), leaf),
    "unions": lambda leaf: chain(40, lambda to: {"anyOf": [to, to]}, leaf),
    "intersections": lambda leaf: chain(40, lambda to: {"allOf": [to, to]}, leaf),
    "long": lambda leaf: chain(400, lambda to: record(a=to), leaf),
    "product": lambda leaf: (
        record(id=leaf)
        | {"allOf": [{"anyOf": [{"required": [f"a{n}"]}, {"required": [f"b{n}"]}]} for n in range(30)]}
    ),
}
