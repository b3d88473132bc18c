"""Patroni and PostgreSQL on Quorate."""
