"""Message brokers as destinations of event notifications.

Each broker has one module, which is the only one to import its client library.
"""
