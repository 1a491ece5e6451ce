"""HTTP headers, and the forms in which a request is stored and displayed."""
