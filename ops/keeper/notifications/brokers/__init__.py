"""Message brokers as destinations of event notifications: one module a system, each the only one that
imports its client library."""
