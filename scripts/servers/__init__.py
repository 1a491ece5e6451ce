"""The private servers that tests and benchmarks start, one module for each program.

`processes` runs and stops them. Import the classes from `scripts.services`.
"""
