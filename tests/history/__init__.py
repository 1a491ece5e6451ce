"""The cost of each operation beside a long history, which is counted instead of timed."""
