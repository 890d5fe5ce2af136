"""The main function of each kind of process, and the supervisor that runs them."""
