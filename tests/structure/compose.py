"""The environment that Docker Compose gives a container in production."""

import re

import yaml

from tests.support.sources import ROOT

VARIABLE = re.compile(r"\$\{(\w+):[-?](.*)\}")


def build_environment(dotenv, service="web"):
    declared = {"DJANGO_SETTINGS_MODULE": "project.settings"}
    for name in ("docker-compose.yml", "docker-compose.production.yml"):
        declared |= yaml.safe_load((ROOT / name).read_text())["services"][service]["environment"]

    def interpolate(text):
        return VARIABLE.sub(lambda match: dotenv.get(match[1]) or interpolate(match[2]), text)

    values = {
        name: dotenv.get(name) if text is None else interpolate(text) for name, text in declared.items()
    }
    return {name: value for name, value in values.items() if value is not None}
