"""Report on the installation: endpoint health, statistics, metrics, diagnostics and alerts.

The API, the pages and the emails take their figures from here, so that they agree. Changes to endpoints and
deliveries belong in `actions`.
"""
