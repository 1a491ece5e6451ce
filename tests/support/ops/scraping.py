"""Read the metrics."""

from prometheus_client.parser import text_string_to_metric_families

from webhooks_app.ops.metrics import exposition


def scrape(**options: bool) -> dict[str, float]:
    """Return the samples by name and labels, as Prometheus writes them."""
    text = exposition("", **options)[0].decode()
    return {
        sample.name + "".join(f"{{{value}}}" for value in sample.labels.values()): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }
