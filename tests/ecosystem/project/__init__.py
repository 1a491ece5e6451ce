"""The Django project that runs the cases of one package."""
