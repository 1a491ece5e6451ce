"""Open and read the pages of the admin and the portal."""
