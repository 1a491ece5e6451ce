"""The pytest plugins and guards that apply to the whole suite."""
