"""Rules for IAM entities and web identity tokens."""
