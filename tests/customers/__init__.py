"""The code that the portal gives to customers, run with their own languages, frameworks and tools."""
