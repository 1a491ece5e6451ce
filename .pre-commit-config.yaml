# The quick checks of `make lint`. They run from .venv, so their versions are those in constraints.txt.
# To use them, run `make setup` and `pre-commit install`.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
        require_serial: true
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types: [python]
        require_serial: true
      - id: djangofmt
        name: djangofmt
        entry: .venv/bin/djangofmt
        language: system
        files: ^(webhooks_app/templates|project)/.+\.html$
        require_serial: true
