"""Drive processes, among which a node divides its drives so that it can use several cores."""
