"""Channels and payload filters in the REST API."""

from webhooks_app.models import Delivery, IdempotencyRecord
from webhooks_app.worker import inline

WEBHOOK = {"url": "https://a.hooks.test/in", "events": ["*"], "channels": ["eu"], "filter": {"data.n": 1}}


def test_webhook_receives_only_matching_events(mine):
    webhook = mine.post("/webhooks", WEBHOOK).json()
    assert {name: webhook[name] for name in WEBHOOK} == WEBHOOK
    wanted, *_ = (
        mine.post("/events", {"type": "a.b", "data": {"n": n}, "channels": channels}).json()["id"]
        for n, channels in [(1, ["us", "eu"]), (2, ["eu"]), (1, None)]
    )
    assert mine.get(f"/events/{wanted}").json()["channels"] == ["us", "eu"]
    inline.fan_out()
    assert mine.get(f"/events/{wanted}").json()["channels"] == ["us", "eu"]
    assert Delivery.objects.get().event.public_id == wanted
    for channel, reason in [("eu", None), ("us", "channel"), ("eu,us", "channel")]:
        [match] = mine.post("/webhooks/match", {"type": "a.b", "channels": [channel]}).json()["data"]
        assert match["reason"] == reason
    cleared = mine.patch(f"/webhooks/{webhook['id']}", {"channels": [], "filter": None}).json()
    assert (cleared["channels"], cleared["filter"]) == (None, None)


def test_errors_have_a_path(mine):
    response = mine.post("/webhooks", {**WEBHOOK, "filter": {"$or": [{"data.n": {"$gt": []}}]}})
    assert "filter/$or/0/data.n/$gt" in response.text
    assert "channels/1" in mine.post("/events", {"type": "a.b", "data": {}, "channels": ["a", "b,c"]}).text


def test_preview_is_not_stored_for_an_idempotency_key(mine):
    path = f"/webhooks/{mine.post('/webhooks', WEBHOOK).json()['id']}/preview-filter"
    assert mine.post(path, {"filter": {"data.n": 2}}, HTTP_IDEMPOTENCY_KEY="k").status_code == 200
    assert not IdempotencyRecord.objects.exists()
