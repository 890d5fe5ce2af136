"""The type of binary data that is passed between the layers without copying."""

Buffer = bytes | bytearray | memoryview
"""Binary data. A memoryview must have format "B". Data must not change while it is being sent."""
