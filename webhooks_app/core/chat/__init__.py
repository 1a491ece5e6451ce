"""What the app knows about Slack, Discord and Microsoft Teams: their URLs, rate limits and errors.

Their message bodies are in `formats.chat`.
"""
