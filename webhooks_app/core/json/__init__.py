"""Read and write JSON without changing its values.

Input is read with `strict_json`, and the app's own columns with `stored_json`.
"""
