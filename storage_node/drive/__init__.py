"""A drive: writing, committing, compacting, recovering and supervising it."""
