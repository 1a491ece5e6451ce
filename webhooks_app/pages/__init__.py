"""Presentation code shared by the admin, the portal and the API documentation.

An action is a function in `webhooks_app.actions`, and an actor is its caller, with a scope and permissions. A
`possessive` argument is the word that starts a failure message, such as "Your" in "Your server ...".
"""
