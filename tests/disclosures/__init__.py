"""Plant a marker in everything that must stay private, and search every output for it."""
