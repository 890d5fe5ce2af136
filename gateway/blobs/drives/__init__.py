"""The parts of `Topology`: the health of the drives, write plans for them, and damage marks."""
