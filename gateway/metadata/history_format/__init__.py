"""The keys and stored records of bucket history."""
