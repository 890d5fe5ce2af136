"""Key services, which encrypt and decrypt the data keys of objects."""
