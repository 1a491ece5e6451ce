"""Alerts for operators: detection, sending, and the email and chat channels."""
