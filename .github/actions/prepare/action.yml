name: Prepare the container
description: Add what `make tools` needs to Go's Debian image.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # The runner's user owns the checkout, and the tests run as root.
        git config --system --add safe.directory '*'
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - shell: bash
      run: |
        micromamba create --yes --quiet --prefix /opt/toolchain --override-channels --channel conda-forge \
          python=3.15 gcc=16 openjdk=25 maven
        echo /opt/toolchain/bin >>"$GITHUB_PATH"
