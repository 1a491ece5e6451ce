"""A minimal project that uses django-webhook2. It runs in its own environment, without `webhooks_app`."""
