"""The body formats that contain an event's data byte for byte."""

DATA_FORMATS = ("envelope", "cloudevents", "cloudevents-binary", "raw", "a2a", "mcp")
