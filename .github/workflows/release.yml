# Publishes a tag to this repository's own releases and container registry.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - name: Compare the tag with the declared versions
        run: |
          version=${GITHUB_REF_NAME#v}
          require() { grep -qxF "$1" "$2" || { echo "$2 lacks the line: $1" >&2; exit 1; }; }
          require "version = \"$version\"" pyproject.toml
          require "version = \"$version\"" ops/pytest_plugin/pyproject.toml
          require "version: $version" helm/ostraka/Chart.yaml
          require "appVersion: \"$version\"" helm/ostraka/Chart.yaml
          require "## $version" CHANGELOG.md

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  wheels:
    needs: version
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, files: "*" }
          - { runner: ubuntu-24.04-arm, files: "*aarch64.whl" }
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make dist
        env:
          CC: gcc-14 # the runner's default compiler does not know C23
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: dist/${{ matrix.files }}
          if-no-files-found: error

  publish:
    needs: [ci, wheels]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          path: dist
          merge-multiple: true
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - name: Choose the names, and sign in to the registry
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"
          echo "VERSION=${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - name: Publish the images
        run: |
          options=(--push --platform "linux/amd64,linux/arm64"
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY")
          docker buildx build "${options[@]}" --tag "$IMAGE:$VERSION" .
          docker buildx build "${options[@]}" --tag "$IMAGE:$VERSION-minio" --target minio .
      - name: Publish the chart, with that image as its default
        run: |
          sed -i "s|^  repository: ostraka$|  repository: $IMAGE|" helm/ostraka/values.yaml
          grep -xF "  repository: $IMAGE" helm/ostraka/values.yaml
          helm package helm/ostraka --destination dist
          helm push "dist/ostraka-$VERSION.tgz" "oci://$IMAGE/charts"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          (cd dist && sha256sum -- *) >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" dist/* SHA256SUMS --verify-tag --title "Ostraka $VERSION" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
