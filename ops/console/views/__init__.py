"""Pure functions that prepare data for the console's templates."""
