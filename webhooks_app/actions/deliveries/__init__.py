"""Search, resend, replay, cancel and pull deliveries and their events within one request.

Work that can outlast a request belongs in `jobs`.
"""
