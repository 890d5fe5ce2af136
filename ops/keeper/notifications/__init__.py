"""Delivery of event notifications to webhooks and message brokers."""
