# Development: `docker compose up` needs no .env. Production adds docker-compose.production.yml.
# See project/README.md for both.
x-app: &app
  # Each service gets its own tag, because parallel builds of one tag can fail. The images share their layers.
  build: .
  # As PID 1, a worker would ignore a SIGTERM that arrives while it starts.
  init: true
  restart: unless-stopped
  # A worker waits up to 75 seconds for its open requests, and then needs time to exit. If you raise
  # max_total_timeout in POLICY_BOUNDS, add the same number of seconds.
  stop_grace_period: 90s
  environment:
    ALLOWED_HOSTS: ${ALLOWED_HOSTS:-localhost,127.0.0.1}
    CACHE_URL: ${CACHE_URL:-rediscache://redis:6379/1}
    CELERY_BROKER_URL: ${CELERY_BROKER_URL:-redis://redis:6379/0}
    DATABASE_URL: ${DATABASE_URL:-postgres://webhooks@postgres:5432/webhooks}
    # The password is separate from the URL so that it can contain any character.
    DATABASE_PASSWORD: ${DATABASE_PASSWORD:-${POSTGRES_PASSWORD:-webhooks}}
    DEBUG: ${DEBUG:-true}
    DJANGO_SECRET_KEY: ${DJANGO_SECRET_KEY:-for-development-only}
    WEBHOOKS_MASTER_KEYS: ${WEBHOOKS_MASTER_KEYS:-}
    WEBHOOKS_LIVENESS_DIR: /tmp/webhooks-liveness
    # Compose passes these variables on if they are set in .env or in the shell.
    DJANGO_BEHIND_TLS_PROXY:
    STRIPE_WEBHOOK_SECRET:
    WEBHOOKS_ALLOW_HOSTS:
    WEBHOOKS_ALLOW_NETWORKS:
    WEBHOOKS_CA_BUNDLE:
    WEBHOOKS_DENY_HOSTS:
    WEBHOOKS_DESTINATIONS:
    WEBHOOKS_EXTRA_PORTS:
    WEBHOOKS_PROXY_URL:
    WEBHOOKS_QUEUE:
    WEBHOOKS_TRANSPORT:
  # The services share the master key that is generated in development.
  volumes:
    - data:/app/data
  depends_on: &servers
    postgres:
      condition: service_healthy
    redis:
      condition: service_healthy

x-after-migrate: &after-migrate
  <<: *servers
  migrate:
    condition: service_completed_successfully

services:
  postgres:
    image: postgres:17
    restart: unless-stopped
    stop_grace_period: 30s
    environment:
      POSTGRES_DB: webhooks
      POSTGRES_USER: webhooks
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-webhooks}
    volumes:
      - postgres:/var/lib/postgresql/data
    # Do not log failed statements, because their parameters contain event payloads.
    command: ["postgres", "-c", "log_min_error_statement=panic"]
    healthcheck:
      # Use TCP. During the first start, a temporary server accepts connections on the Unix socket.
      test: ["CMD", "pg_isready", "-q", "-h", "127.0.0.1", "-U", "webhooks", "-d", "webhooks"]
      interval: 5s
      timeout: 3s
      retries: 12

  redis:
    image: redis:7
    restart: unless-stopped
    stop_grace_period: 30s
    # Persistence is off. If a wake-up message is lost, workers find the work by polling the database.
    command: ["redis-server", "--save", "", "--appendonly", "no"]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 5s
      timeout: 3s
      retries: 12

  migrate:
    <<: *app
    restart: "no"
    command: ["python", "manage.py", "migrate", "--noinput"]
    healthcheck:
      disable: true

  web:
    <<: *app
    depends_on: *after-migrate
    # Listen on loopback only. In production, a reverse proxy terminates TLS.
    ports:
      - "${WEB_ADDRESS:-127.0.0.1}:${WEB_PORT:-8000}:8000"
    healthcheck:
      test: ["CMD", "python", "-P", "project/health_check.py", "8000"]
      interval: 10s
      timeout: 5s
      retries: 6
      start_period: 20s

  worker:
    <<: *app
    depends_on: *after-migrate
    command: ["celery", "-A", "project", "worker", "-Q", "webhooks", "-c", "2"]
    healthcheck:
      test: ["CMD", "python", "-m", "webhooks_app.liveness"]
      interval: 10s
      timeout: 5s
      retries: 3
      start_period: 60s

  beat:
    <<: *app
    depends_on: *after-migrate
    command: ["celery", "-A", "project", "beat", "--schedule", "/tmp/beat-schedule"]
    healthcheck:
      # Beat writes its schedule file at least every three minutes.
      test: ["CMD-SHELL", "find /tmp -name 'beat-schedule*' -mmin -10 | grep -q ."]
      interval: 60s
      timeout: 5s
      retries: 3
      start_period: 60s

volumes:
  data:
  postgres:
