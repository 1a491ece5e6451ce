# Prometheus rules. Add this file to `rule_files`.
# The severity `page` needs immediate attention, and `ticket` can wait until the next working day.
groups:
  - name: webhooks-lost
    interval: 1m
    # The fraction of finished deliveries that failed permanently.
    # The 1h, 6h and 1d ratios require at least 100 deliveries.
    rules:
      - record: webhook:lost:share5m
        expr: >
          increase(webhook_dead_total[5m])
          / (increase(webhook_dead_total[5m])
          + sum without (result) (increase(webhook_attempts_total{result="succeeded"}[5m])))

      - record: webhook:lost:share30m
        expr: >
          increase(webhook_dead_total[30m])
          / (increase(webhook_dead_total[30m])
          + sum without (result) (increase(webhook_attempts_total{result="succeeded"}[30m])))

      - record: webhook:lost:share1h
        expr: >
          increase(webhook_dead_total[1h])
          / (increase(webhook_dead_total[1h])
          + sum without (result) (increase(webhook_attempts_total{result="succeeded"}[1h])) >= 100)

      - record: webhook:lost:share2h
        expr: >
          increase(webhook_dead_total[2h])
          / (increase(webhook_dead_total[2h])
          + sum without (result) (increase(webhook_attempts_total{result="succeeded"}[2h])))

      - record: webhook:lost:share6h
        expr: >
          increase(webhook_dead_total[6h])
          / (increase(webhook_dead_total[6h])
          + sum without (result) (increase(webhook_attempts_total{result="succeeded"}[6h])) >= 100)

      - record: webhook:lost:share1d
        expr: >
          increase(webhook_dead_total[1d])
          / (increase(webhook_dead_total[1d])
          + sum without (result) (increase(webhook_attempts_total{result="succeeded"}[1d])) >= 100)

  - name: webhooks
    interval: 1m
    rules:
      - alert: WebhookWorkersDown
        expr: webhook_tick_age_seconds > 60
        for: 1m
        labels: {severity: page}
        annotations:
          summary: The periodic webhook sweep has stopped
          description: Check that the workers are running. Run webhooks_doctor for details.

      - alert: WebhookMetricsMissing
        expr: absent(webhook_tick_age_seconds)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Webhook metrics are missing
          description: Check the scrape target in Prometheus. On a new installation, start a worker.

      - alert: WebhookNotificationsStopped
        expr: webhook_notifications_age_seconds > 900
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Webhook alerts and owner emails have stopped
          description: Run webhooks_doctor, and search the workers' logs for "notifications".

      - alert: WebhookEventsWait
        expr: webhook_outbox_undispatched_age_seconds > 120
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Events have waited more than two minutes for fan-out
          description: Run webhooks_doctor to find the cause.

      - alert: WebhookWorkStalled
        expr: webhook_stalled{work=~"deliveries|jobs|inbound|listeners|topics"} > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Due work is making no progress
          description: Run webhooks_doctor to find the cause.

      - alert: WebhookSendingPaused
        expr: webhook_sending_paused_seconds > 900
        labels: {severity: ticket}
        annotations:
          summary: All sending has been paused for more than 15 minutes
          description: When the maintenance is over, run webhooks_sending resume.

      - alert: WebhookNetworkDown
        expr: webhook_stalled{work="network"} > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: No customer's host responds to webhook requests
          description: Check the workers' DNS, firewall, NAT gateway and proxy. Run webhooks_doctor for the totals.

      - alert: WebhookPruningStalled
        expr: webhook_stalled{work="pruning"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Data past its retention period is not being deleted
          description: Check that Celery beat is running. Run webhooks_doctor for details.

      - alert: WebhookRecordsRejected
        expr: increase(webhook_topic_records_rejected_total[15m]) > 0
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: Topic records were rejected
          description: Open the topic subscription in the admin to see the records and the reasons.

      - alert: WebhookHandlersFailing
        expr: webhook_inbound_failing > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Webhooks from providers keep failing in their handlers
          description: Run webhooks_doctor to find the error. Fix the handler, then run webhooks_retry_inbound.

      - alert: WebhookDeliveriesWait
        expr: webhook_deliveries_due_age_seconds > 120
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Deliveries are more than two minutes overdue
          description: Run webhooks_doctor to find the endpoint and the limit that delays it.

      # Retried deliveries are excluded, because their latency depends on the receiver.
      - alert: WebhookDeliveriesSlow
        expr: >
          histogram_quantile(0.95, rate(webhook_delivery_latency_seconds_bucket{first_attempt="succeeded"}[10m])) > 30
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: More than 5% of first attempts succeed over 30 seconds after their event
          description: Run webhooks_doctor to find the backlog or limit that delays them. Add workers if all are busy.

      - alert: WebhookEventsSetAside
        expr: webhook_outbox_set_aside > 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: Events were quarantined because fan-out failed
          description: Fix the error in the webhooks_app.pipeline log, then retry the outbox entries in the admin.

      - alert: WebhookInternalError
        expr: increase(webhook_attempts_total{result="internal_error"}[15m]) > 0
        for: 0m
        labels: {severity: page}
        annotations:
          summary: A custom signature scheme, body format or payload converter is failing, or a worker stalled
          description: Read the attempt's detail and the webhooks_app.pipeline log. The deliveries are retried automatically.

      - alert: WebhookSecretUnavailable
        expr: increase(webhook_attempts_total{result="secret_unavailable"}[15m]) > 0
        for: 0m
        labels: {severity: page}
        annotations:
          summary: Endpoint secrets are unavailable
          description: Check that every worker has all MASTER_KEYS and can reach the key service, the secret store and AWS STS, if you use them.

      - alert: WebhookFailing
        expr: webhook_endpoints{state="failing"} > 0
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: Endpoints have at least ten consecutive failures
          description: The admin overview lists the endpoints and the cause of each failure.

      - alert: WebhookDisabled
        expr: increase(webhook_disabled_total{reason=~"failing|gone|consumer"}[15m]) > 0
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: An endpoint was disabled automatically
          description: Ask its owner to fix the receiver, then enable the endpoint and recover the missed events.

      - alert: WebhookAddressesBlocked
        expr: increase(webhook_attempts_total{result="ssrf_blocked"}[1h]) > 20
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: Requests to non-public addresses are being blocked
          description: Review the attempts with the error ssrf_blocked. A user may be probing your network.

      # Burn-rate alerts for a 99.99% delivery objective. The three rates use up a 30-day error budget in
      # 2, 5 and 10 days. They do not page, because one customer's broken server can trigger them.
      - alert: WebhookDeliveriesLostFast
        expr: >
          webhook:lost:share1h > 14.4 * 0.0001 and webhook:lost:share5m > 14.4 * 0.0001
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: The permanent failure rate is too high over the last 1h
          description: Check webhook_attempts_total by result and the admin overview. Fix the cause, then recover the events.

      - alert: WebhookDeliveriesLost
        expr: >
          webhook:lost:share6h > 6 * 0.0001 and webhook:lost:share30m > 6 * 0.0001
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: The permanent failure rate is too high over the last 6h
          description: Check webhook_attempts_total by result and the admin overview. Fix the cause, then recover the events.

      - alert: WebhookDeliveriesLostSlowly
        expr: >
          webhook:lost:share1d > 3 * 0.0001 and webhook:lost:share2h > 3 * 0.0001
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: The permanent failure rate is too high over the last 1d
          description: Check webhook_attempts_total by result and the admin overview. Fix the cause, then recover the events.
