# Requires Python 3.15 or later, git and make. Python dependencies are installed in .venv and .tools.
# Set PYTHON=/path/to/python3 to choose the interpreter.

SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help demo test-fast test test-ci test-rest test-all release-check browser chaos
.PHONY: bench lint update docs clean setup

VERSION_CHECK = import sys; sys.exit(sys.version_info < (3, 15))
PYTHON ?= $(shell for each in python3 python3.15; do \
	$$each -c '$(VERSION_CHECK)' 2>/dev/null && { echo $$each; break; }; done)
RUN := .venv/bin/python
STAMP := .venv/webhooks-setup
DEMO_STAMP := .venv/webhooks-demo-setup

help: ## List the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 22

demo: $(DEMO_STAMP) ## Run an example shop with a worker and receivers (ONCE=1 exits at the end)
	@$(RUN) manage.py webhooks_demo $(if $(ONCE),--once)

test-fast: $(STAMP) ## Test the rules and the delivery pipeline, without servers
	@$(RUN) -m scripts.test --fast $(ARGS)

test: $(STAMP) ## Run the main tests in a few minutes (ARGS="tests/core -k retry" selects any tests)
	@$(RUN) -m scripts.test $(ARGS)

test-ci: $(STAMP) ## Run what CI adds to make test: the other everyday tests and the guards
	@$(RUN) -m scripts.test --ci $(ARGS)

release-check: $(STAMP) ## Run the tests that have not passed since a change (PARTS="workers upgrades" selects parts)
	@$(RUN) -m scripts.release_check $(PARTS)

test-rest: $(STAMP) ## Run the tests that test, browser and chaos leave out, and repeat some on SQLite
	@$(RUN) -m scripts.test --rest $(ARGS)

test-all: $(STAMP) ## Run both test and test-rest
	@$(RUN) -m scripts.test --all $(ARGS)

browser: $(STAMP) ## Test the admin and portal in Chromium and Firefox (PICTURES=1 updates the screenshots)
	@$(RUN) -m scripts.test --part=browser $(ARGS)
	@$(if $(PICTURES),cp data/browser/howto-*.png docs/howto/pictures/)

chaos: $(STAMP) ## Kill, freeze and restart workers and servers under load (takes about 20 minutes)
	@$(RUN) -m scripts.test --part=chaos $(ARGS)

bench: $(STAMP) ## Run the benchmarks and print JSON results (QUICK=1 runs a short subset)
	@$(RUN) -m bench $(if $(QUICK),--quick) $(ARGS)

lint: $(STAMP) ## Check style, types, imports, translations, docs, migrations and the API schema
	@$(RUN) -m scripts.lint

update: $(STAMP) ## Pin the latest releases of the Python dependencies in constraints.txt
	@$(RUN) -m scripts.update_pins

docs: $(STAMP) ## Build the documentation site in build/docs and check its links
	@$(RUN) -m sphinx --quiet --fresh-env --fail-on-warning --conf-dir docs . build/docs
	@echo "Open build/docs/index.html in a browser."

clean: ## Remove environments, caches and build output
	rm -rf .venv .tools build dist *.egg-info tests/node/node_modules
	rm -rf .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .coverage*
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

setup: $(STAMP) ## Create or update .venv and .tools

$(DEMO_STAMP) $(STAMP): pyproject.toml requirements.txt constraints.txt tests/node/package-lock.json scripts/setup.py
	@test -n "$(PYTHON)" || { echo "Python 3.15 or later is needed: uv python install 3.15"; exit 1; }
	@$(PYTHON) -m scripts.setup $(if $(filter $(DEMO_STAMP),$@),--demo)
