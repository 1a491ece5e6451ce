# Overrides docker-compose.yml to turn off DEBUG and require secrets from .env or the environment.
# The web service listens on 127.0.0.1:8000. Your reverse proxy must terminate TLS, forward the Host header
# and overwrite X-Forwarded-Proto.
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
