# Laid over docker-compose.yml: no debugging, no default secret. Values come from .env or the environment.
# The web service listens on this machine's port 8000 for your proxy, which speaks TLS, passes the Host on, and sets
# X-Forwarded-Proto itself.
x-environment: &environment
  ALLOWED_HOSTS: ${ALLOWED_HOSTS:?set ALLOWED_HOSTS in .env}
  DEBUG: "false"
  DJANGO_BEHIND_TLS_PROXY: ${DJANGO_BEHIND_TLS_PROXY:-true}
  DJANGO_SECRET_KEY: ${DJANGO_SECRET_KEY:?set DJANGO_SECRET_KEY in .env}
  WEBHOOKS_MASTER_KEYS: ${WEBHOOKS_MASTER_KEYS:?set WEBHOOKS_MASTER_KEYS in .env}

services:
  postgres:
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD in .env}
  migrate:
    environment: *environment
  web:
    environment: *environment
  worker:
    environment: *environment
  beat:
    environment: *environment
