"""Numbers keep their digits, whatever text is next to them."""

import json

import pytest

from webhooks_app.core.json.numbers import _MARKER, ExactEncoder, loads_exact


@pytest.mark.parametrize("text", ["", _MARKER, f"{_MARKER}1{_MARKER}", f'"{_MARKER}', f"\ud800{_MARKER}"])
@pytest.mark.parametrize("numbers", ["[]", "[10.50, -0, 1E2]"])
def test_text_that_looks_like_a_marked_number_stays_text(text, numbers):
    string = json.dumps(text, ensure_ascii=False)
    document = f"{{{string}: [{string}, {numbers}]}}"
    assert ExactEncoder(ensure_ascii=False).encode(loads_exact(document)) == document
