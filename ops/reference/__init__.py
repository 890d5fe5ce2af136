"""Reference pages generated from the code. `python -m ops.reference` writes them to `ops/docs`."""
