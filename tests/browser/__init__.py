"""Tests of the admin, the portal and the manual in Chromium. `make browser` runs them."""
