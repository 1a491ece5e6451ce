"""The endpoint form that the admin and the portal share.

To add a group of fields, subclass `base.Section` and list it in `form.ADVANCED_SECTIONS`. If projects should
be able to hide it in the portal, give it an `option` and add that name to `conf.definition.PORTAL_OPTIONS`.
"""
