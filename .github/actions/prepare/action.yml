name: Prepare the container
description: Add what `make tools` needs to Go's Debian image.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        apt-get update -qq
        apt-get install -qq -y --no-install-recommends python3 python3-venv
        # The runner's user owns the checkout, and the tests run as root.
        git config --system --add safe.directory '*'
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
