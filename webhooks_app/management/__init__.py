"""The management commands. `base` has the error reporting and the options that they share."""
