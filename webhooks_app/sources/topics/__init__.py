"""The former location of `webhooks_app.topics`."""
