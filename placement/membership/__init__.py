"""Registration of nodes and drives, and leader election."""
