"""The architecture page sends reviewers to files and packages that exist."""

import re

from tests.support.manual import DOCS


def test_paths_exist():
    page = (DOCS / "explanation/design.md").read_text("utf-8")
    review = page.partition("## Review the code")[2].partition("\n## ")[0]
    paths = set(re.findall(r"`([\w/]+(?:\.py|/))`", review)) - {"webhooks_app/"}
    assert len([path for path in paths if path.endswith(".py")]) >= 12
    assert [path for path in paths if not (DOCS.parent / "webhooks_app" / path).exists()] == []
