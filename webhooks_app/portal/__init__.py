"""The portal in which customers manage their endpoints and inspect deliveries.

Include `portal.urls` in your URLconf. `ACTOR_RESOLVER` determines whose endpoints a user sees.
"""
