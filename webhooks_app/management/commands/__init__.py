"""One module for each command.

A command parses its arguments and prints results. The work belongs in a lower layer, such as `actions`.
"""
