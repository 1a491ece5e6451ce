"""A grid of backlogs of large events, delivered by real workers with little CPU time."""
