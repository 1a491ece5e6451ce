"""Parse each line of a file, which has the name of a type and a body, and print the result."""

import json
import sys
from importlib import import_module
from pathlib import Path

from pydantic import ValidationError

sys.path.insert(0, ".")
models = import_module("webhook_events")
for line in Path(sys.argv[1]).read_text().splitlines():
    name, body = line.split(" ", 1)
    try:
        value = getattr(models, name).model_validate_json(body)
        result = {"value": value.model_dump(mode="json", by_alias=True)}
    except ValidationError as error:
        result = {"error": str(error)}
    sys.stdout.write(json.dumps(result) + "\n")
