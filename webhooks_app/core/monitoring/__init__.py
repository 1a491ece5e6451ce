"""When the operator or an endpoint's owner must be notified, and how latency is summarized.

`ops` collects the facts, and `notifications` sends the messages.
"""
