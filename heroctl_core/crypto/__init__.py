"""The cryptography adapter: keys, certificates, encrypted streams and encrypted values."""
