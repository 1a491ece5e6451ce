"""Evaluate the bundled Prometheus rules with promtool."""

import subprocess
from collections import defaultdict

import yaml
from prometheus_client.parser import text_string_to_metric_families

from tests.support.sources import ROOT
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.ops.metrics import exposition

RULES = ROOT / "docs" / "howto" / "prometheus" / "alerts.yml"
FIRED = 'group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1d]))'


class Prometheus:
    """Collects scrapes that are `interval_minutes` apart."""

    def __init__(self, folder, interval_minutes):
        self._path = folder / "rules-test.yml"
        self._interval_minutes = interval_minutes
        self._values = defaultdict(dict)
        self._scrape_count = 0

    def scrape(self):
        for family in text_string_to_metric_families(exposition("")[0].decode()):
            for sample in family.samples:
                labels = ",".join(f'{name}="{value}"' for name, value in sample.labels.items())
                self._values[f"{sample.name}{{{labels}}}"][self._scrape_count] = f"{sample.value:f}"
        self._scrape_count += 1

    def assert_fired(self, alert_names):
        """Check that exactly these alerts have fired at any time."""
        series = [
            {
                "series": name,
                "values": " ".join(values.get(index, "_") for index in range(self._scrape_count)),
            }
            for name, values in self._values.items()
        ]
        expectation = {
            "expr": FIRED,
            "eval_time": f"{(self._scrape_count - 1) * self._interval_minutes}m",
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alert_names],
        }
        test = {
            "interval": f"{self._interval_minutes}m",
            "input_series": series,
            "promql_expr_test": [expectation],
        }
        self._path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}))
        result = subprocess.run(
            ["promtool", "test", "rules", str(self._path)],
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        assert result.returncode == 0, result.stdout + result.stderr
