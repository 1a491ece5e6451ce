"""The verification code from the portal's pages: each language's functions, and each framework's handler."""
