"""Reference pages generated from the code. `python -m ops.generators.reference` writes them to `ops/docs`."""
