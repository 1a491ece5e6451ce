"""Report what the pipeline did, through logs, signals, listeners, traces and operational events."""
