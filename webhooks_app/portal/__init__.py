"""The portal in which customers manage their endpoints and inspect deliveries.

Include `portal.urls` in your URLconf. `ACTOR_RESOLVER` determines whose endpoints a user sees. It returns an
actor, which holds the user's tenant or partner and permissions. The portal calls an endpoint a webhook.
"""
