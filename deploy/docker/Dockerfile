# In the root of the repository: docker build -f deploy/docker/Dockerfile -t IMAGE .
#
# The image contains aioudp, which is GPL-3.0-or-later: whoever distributes it must do so under the
# terms of the GPL. `--build-arg UDP=asyncio` leaves aioudp out.
ARG PYTHON=3.14

# This stage has a compiler, for peerdisco's C module.
FROM python:${PYTHON} AS build
ARG EXTRAS=data,excel,packages,postgres,warc
# More libraries for jobs, with spaces between them.
ARG WITH=
ARG UDP=aioudp
COPY . /source
# hadolint ignore=SC2086
RUN python -m venv /opt/peerdisco \
    && /opt/peerdisco/bin/pip install --no-cache-dir "/source[${EXTRAS}]" ${WITH} \
    && if [ "${UDP}" != aioudp ]; then /opt/peerdisco/bin/pip uninstall --yes aioudp; fi

FROM python:${PYTHON}-slim
ARG UDP=aioudp
# Versions follow the base image.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl tini \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 8989 --user-group --home-dir /var/lib/peerdisco peerdisco \
    && install -d -o peerdisco -g peerdisco /var/lib/peerdisco
COPY --from=build /opt/peerdisco /opt/peerdisco
ENV PATH=/opt/peerdisco/bin:${PATH}
# Below the volume's root, which may belong to root and be open to a group.
ENV PEERDISCO_DATA=/var/lib/peerdisco/node
# This address stands for all IPv4 and IPv6 addresses.
ENV PEERDISCO_HTTP=[::]:8989
ENV PEERDISCO_UDP=${UDP}
USER 8989:8989
VOLUME /var/lib/peerdisco
EXPOSE 8989/tcp 8990/tcp 8990/udp
HEALTHCHECK --interval=10s --start-period=60s \
    CMD ["curl", "--fail", "--silent", "--insecure", "--noproxy", "*", "https://127.0.0.1:8989/readyz"]
# tini reaps the processes that tasks leave behind.
ENTRYPOINT ["tini", "--", "peerdisco"]
