"""The one answer to "may this machine stop?", for status, `ok-to-stop` and rolling restarts.

`evidence` works out where the shards and etcd's members are, and `verdict` decides from that alone.
"""
