"""Create rows through the actions, and run their jobs."""
