"""The app's rules, as pure functions that are grouped by subject.

Nothing here uses Django, I/O, a clock or randomness. The modules at this level define what every subject
uses, such as states and IDs. Released migrations import `states`, and `faults` is a documented path, so
neither can move.
"""
