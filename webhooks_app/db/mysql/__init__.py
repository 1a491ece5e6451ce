"""The outbox in MySQL and MariaDB. Endpoints, events and deliveries are always in another database."""
