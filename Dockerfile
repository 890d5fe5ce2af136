# Ostraka's container image. Dependencies are pinned by hash. The image runs as a non-root user and
# works with a read-only root filesystem.
#
#   docker build -t ostraka:0.4.0 .
#   docker run --read-only --tmpfs /tmp -p 9000:9000 -v pots:/var/lib/ostraka ostraka:0.4.0
#
# The target `minio` replaces MinIO's image in development and tests. It runs as root, as that does.
#
#   docker build --target minio -t ostraka:minio .
#
# Pin the base by digest in your own builds: --build-arg BASE=python:3.15-slim-trixie@sha256:…
ARG BASE=python:3.15-slim-trixie

FROM ${BASE} AS build
WORKDIR /src
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
# The compiler builds the optional hashing module, and is not part of the image.
# hadolint ignore=DL3008,DL3009,SC2015
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends gcc libc6-dev \
    || echo "No C compiler could be installed, so large uploads will need more CPU."
# The installed files contain no build timestamps, so the same sources produce the same files.
RUN python -m venv /opt/ostraka
COPY requirements/all.txt requirements/all.txt
RUN /opt/ostraka/bin/pip install --quiet --no-compile --require-hashes -r requirements/all.txt \
    && /opt/ostraka/bin/python -m compileall -q -f --invalidation-mode unchecked-hash /opt/ostraka/lib
COPY pyproject.toml README.md CHANGELOG.md LICENSE ./
COPY placement placement
COPY storage_node storage_node
COPY gateway gateway
COPY ops ops
COPY helm helm
RUN /opt/ostraka/bin/pip install --quiet --no-compile --no-deps --no-build-isolation . \
    && /opt/ostraka/bin/python -m compileall -q -f --invalidation-mode unchecked-hash \
        /opt/ostraka/lib/*/site-packages/placement /opt/ostraka/lib/*/site-packages/storage_node \
        /opt/ostraka/lib/*/site-packages/gateway /opt/ostraka/lib/*/site-packages/ops \
    && /opt/ostraka/bin/ostraka --help > /dev/null \
    && /opt/ostraka/bin/python -I -B -m ops.runtime.licenses > /opt/ostraka/LICENSES \
    && install -d -o 10001 -g 10001 -m 0700 /opt/data

FROM ${BASE} AS runtime
# The licenses are those that the Python packages declare. /opt/ostraka/LICENSES has their texts.
LABEL org.opencontainers.image.title="Ostraka" \
      org.opencontainers.image.description="An S3-compatible object store with erasure coding" \
      org.opencontainers.image.licenses="Apache-2.0 AND 0BSD AND BSD-2-Clause AND BSD-3-Clause AND CC0-1.0 AND ISC AND LGPL-3.0-or-later AND MIT AND MIT-0 AND PSF-2.0"
COPY --from=build /opt/ostraka /opt/ostraka
COPY --from=build --chown=10001:10001 /opt/data /var/lib/ostraka
COPY --from=build --chown=10001:10001 /opt/data /data
ENV PATH=/opt/ostraka/bin:/usr/local/bin:/usr/bin:/bin \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1
USER 10001:10001
EXPOSE 9000 9001 9002
# This checks liveness, not readiness, because a restart does not help a store that has lost its
# quorum. It works with and without TLS. The start period is long because a store does not respond
# while it upgrades its metadata or rebuilds it from the drives.
HEALTHCHECK --interval=10s --timeout=5s --start-period=24h --retries=6 \
    CMD ["python", "-m", "ops.processes.liveness"]
ENTRYPOINT ["ostraka"]

# Compose files for MinIO mount directories that only root can write to, check health with `curl` or
# `mc ready`, and start the server by these paths. CI services cannot pass a command.
FROM runtime AS minio
# hadolint ignore=DL3002,DL3066
USER 0:0
# hadolint ignore=DL3008
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends curl \
    && rm -rf /var/lib/apt/lists/*
RUN ln -s /opt/ostraka/bin/ostraka /usr/bin/minio \
    && ln -s /opt/ostraka/bin/ostraka /usr/bin/docker-entrypoint.sh \
    && chown 0:0 /data && chmod 0775 /data
COPY ops/packaging/image/mc /usr/bin/mc
ENV MINIO_VOLUMES=/data
VOLUME /data
CMD ["server"]

# The last stage is the default target.
FROM runtime
VOLUME /var/lib/ostraka
CMD ["serve", "/var/lib/ostraka", "--bind", "0.0.0.0"]
