"""Long tests that kill, freeze and restart workers and servers under load. `make chaos` runs them."""
