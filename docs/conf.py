"""Sphinx configuration. `make docs` builds the site in build/docs and treats warnings as errors."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

project = html_title = "django-webhooks-app"
extensions = ["myst_parser", "sphinxcontrib.mermaid", "scripts.manual.navigation"]

# The source directory is the repository root, so the same relative links work on the site and on a git host.
root_doc = "docs/README"
include_patterns = ["*.md", "docs/**", "tests/README.md"]
# The last pattern keeps Sphinx out of the folders in tests/, but does not match the README there.
exclude_patterns = [".*", "build", "data", "tests/[a-z]*"]

myst_heading_anchors = 6
myst_fence_as_directive = ["mermaid"]
highlight_language = "text"
# Many examples are fragments that Pygments cannot parse completely.
suppress_warnings = ["misc.highlighting_failure"]

html_theme = "furo"
templates_path = ["theme"]
html_static_path = ["theme/static"]
html_css_files = ["site.css"]
html_show_copyright = False
html_copy_source = False
html_extra_path = ["index.html"]
