"""Find the schemas that a customer would validate a body against, and validate it with its formats."""

from jsonschema_rs import Draft202012Validator

from tests.support.api.client import ROOT


def compile_schema(schema, document=None):
    """Return a validator for a schema, whose references can point to the components of a document."""
    components = {"components": document["components"]} if document else {}
    return Draft202012Validator({**schema, **components}, validate_formats=True)


def list_errors(validator, value):
    return [f"{error.instance_path}: {error.message}" for error in validator.iter_errors(value)]


def get_request_content(document, name):
    return document["webhooks"][name]["post"]["requestBody"]["content"]


def load_data_schema(client, name, version):
    """Return the document under v1/schemas/, or None if the type has none."""
    response = client.get(f"{ROOT}/schemas/{name}{f'@v{version}' if version else ''}.json")
    return response.json() if response.status_code == 200 else None


def name_class(name, version, suffix):
    """Return the name of a type in the portal's document, by the rule that its page gives."""
    words = name.replace(".", " ").replace("_", " ").title().replace(" ", "")
    return f"{words}{f'V{version}' if version else ''}{suffix}"


def select_typed_value(body):
    """Return the name of the most complete type that the portal's document has for a body, and its value."""
    suffix = {"envelope": "Event", "cloudevents": "CloudEvent"}.get(body.format)
    return name_class(body.type, body.version, suffix or "Data"), body.content if suffix else body.data
